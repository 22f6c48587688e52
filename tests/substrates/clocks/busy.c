/* Reads clocks and waits for deadlines in several threads, and aborts if a clock misbehaves.
 * For each line of input, it prints the wall clock and the fewest waits that a thread has finished. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { WAITERS = 4 };
static atomic_long latest, waits[WAITERS];
static atomic_bool spins; /* After the input "s", the threads that read a clock do not sleep. */

static long now(clockid_t clock) {
    struct timespec t;
    assert(clock_gettime(clock, &t) == 0 && t.tv_nsec >= 0 && t.tv_nsec < 1000000000);
    return t.tv_sec * 1000000000 + t.tv_nsec;
}

static struct timespec at(long ns) { return (struct timespec){ns / 1000000000, ns % 1000000000}; }

/* No thread may read a time before one that any thread has already read. */
static void *read_monotonic(void *unused) {
    for (long count = 1;; count++) {
        long before = latest, value = now(CLOCK_MONOTONIC);
        assert(value >= before);
        atomic_compare_exchange_strong(&latest, &before, value);
        if (count % 2000 == 0 && !spins) usleep(100);
    }
}

static void *wait_for_deadlines(void *argument) {
    long kind = (long)argument;
    pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    pthread_cond_t condition = PTHREAD_COND_INITIALIZER;
    int timer = timerfd_create(CLOCK_MONOTONIC, 0);
    pthread_mutex_lock(&mutex);
    for (;; waits[kind]++) {
        struct timespec until = at(now(kind ? CLOCK_MONOTONIC : CLOCK_REALTIME) + 2000000);
        uint64_t expirations;
        if (kind == 0) {
            assert(pthread_cond_timedwait(&condition, &mutex, &until) == ETIMEDOUT);
        } else if (kind == 1) {
            assert(clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) == 0);
        } else if (kind == 2) {
            struct itimerspec setting = {.it_value = until};
            assert(timerfd_settime(timer, TFD_TIMER_ABSTIME, &setting, NULL) == 0);
            assert(read(timer, &expirations, 8) == 8);
        } else {
            int status;
            pid_t child = vfork();
            if (child == 0) _exit(execl("/bin/true", "true", NULL));
            assert(waitpid(child, &status, 0) == child && status == 0);
            usleep(2000);
        }
    }
}

/* The tracer must not end this call, although its registers resemble those of a futex wait. */
static void *poll_forever(void *unused) {
    struct pollfd files[FUTEX_WAIT_BITSET] = {0};
    struct timespec until = at(now(CLOCK_REALTIME));
    syscall(SYS_poll, files, FUTEX_WAIT_BITSET, -1, &until, 0, FUTEX_BITSET_MATCH_ANY);
    abort();
}

int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, poll_forever, NULL);
    for (long kind = 0; kind < WAITERS; kind++)
        pthread_create(&thread, NULL, wait_for_deadlines, (void *)kind);
    for (int count = 0; count < 2; count++) pthread_create(&thread, NULL, read_monotonic, NULL);
    for (int c; (c = getchar()) != EOF; fflush(stdout)) {
        spins = c == 's';
        long fewest = waits[0];
        for (int kind = 1; kind < WAITERS; kind++)
            if (waits[kind] < fewest) fewest = waits[kind];
        for (int kind = 0; c == 'r' && kind < WAITERS; kind++) waits[kind] = 0;
        printf("%f %ld\n", now(CLOCK_REALTIME) / 1e9, fewest);
    }
    _exit(0);
}
