# Replacements for the time functions of the x86-64 vDSO. stub.py contains the assembled code and
# describes the data page, which is mapped directly after the code. tests/substrates/clocks checks
# that the two files match, and prints the new bytes if they do not.

        .intel_syntax noprefix
        .set CLOCKS, 0xbf3              # a bit for each skewed clock: all but the CPU-time clocks
        .set BILLION, 1000000000
        # Each clock has a record of 64 bytes in the table of readings...
        .set READINGS, 64
        .set TRUE_TIME, READINGS
        .set ADDED, READINGS + 8
        .set LATEST, READINGS + 16
        # ...and one in each of the two tables of skews.
        .set SKEWS, 1024
        .set ORIGIN, 0
        .set AHEAD, 8
        .set RATE, 16
        .set STROBE_START, 24
        .set STROBE_DELTA, 32
        .set STROBE_PERIOD, 40
        .set IS_MONOTONIC, 48

start:
        .set data, start + 4096

# int gettimeofday(struct timeval *rdi, struct timezone *rsi)
        test rsi, rsi
        jz 1f
        push rdi                        # only the kernel has the time zone
        xor edi, edi
        mov eax, 96
        syscall
        pop rdi
1:      test rdi, rdi
        jz 2f
        push rdi
        mov rsi, rdi                    # a timeval has the same size as a timespec
        xor edi, edi                    # CLOCK_REALTIME
        call clock_gettime
        pop rdi
        mov rax, [rdi + 8]
        xor edx, edx
        mov ecx, 1000
        div rcx
        mov [rdi + 8], rax
2:      xor eax, eax
        ret

# time_t time(time_t *rdi)
        .org 64
        push rdi
        sub rsp, 16
        mov rsi, rsp
        mov edi, 5                      # CLOCK_REALTIME_COARSE
        call clock_gettime
        pop rax
        pop rdi
        pop rdi
        test rdi, rdi
        jz 1f
        mov [rdi], rax
1:      ret

# int clock_gettime(clockid_t edi, struct timespec *rsi)
        .org 112
clock_gettime:
        cmp edi, 11
        ja original
        mov eax, CLOCKS
        bt eax, edi
        jnc original
        push rbx
        push r12
        push r13
        mov r12d, edi
        mov rbx, rsi
retry:
        mov r13, [rip + data]           # the generation, whose lowest bit selects a table of skews
        mov edi, r12d
        mov rsi, rbx
        call original
        test eax, eax
        jnz done
        imul r8, [rbx], BILLION
        add r8, [rbx + 8]               # r8: the true time
        mov edi, r12d
        shl edi, 6
        lea rsi, [rip + data]
        add rsi, rdi                    # rsi: this clock's reading
        mov edi, r13d
        and edi, 1
        shl edi, 10
        lea rdi, [rsi + rdi + SKEWS]    # rdi: this clock's skew

        mov rax, r8                     # r9 = true + (true - origin) * rate + ahead
        sub rax, [rdi + ORIGIN]
        imul qword ptr [rdi + RATE]
        shrd rax, rdx, 32
        lea r9, [r8 + rax]
        add r9, [rdi + AHEAD]

        mov rcx, [rdi + STROBE_PERIOD]  # a strobe adds its delta in even periods
        jrcxz 1f
        mov rax, r8
        sub rax, [rdi + STROBE_START]
        xor edx, edx
        div rcx
        test al, 1
        jnz 1f
        add r9, [rdi + STROBE_DELTA]
1:      mov rcx, [rdi + IS_MONOTONIC]
        cmp r13, [rip + data]
        jne retry                       # the agent has changed the skew in the meantime

        mov [rsi + TRUE_TIME], r8       # record the reading, for the proof of effect
        mov rax, r9
        sub rax, r8
        mov [rsi + ADDED], rax

        xor eax, eax                    # a wall clock never precedes 1970...
        jrcxz 2f
        mov rax, [rsi + LATEST]         # ...and a monotonic clock never precedes its latest value
1:      cmp r9, rax
        jle 2f
        lock cmpxchg [rsi + LATEST], r9
        jne 1b
2:      cmp r9, rax
        cmovg rax, r9

        xor edx, edx
        mov ecx, BILLION
        div rcx
        mov [rbx], rax
        mov [rbx + 8], rdx
        xor eax, eax
done:
        pop r13
        pop r12
        pop rbx
        ret

# The code that calls the kernel's clock_gettime is appended here (see vdso.py).
original:
