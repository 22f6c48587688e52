"""The stub and the tracer, against real processes and the real kernel."""

from __future__ import annotations

import os
import select
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from splitbrain.env.skewed_clock import SkewedClock
from splitbrain.substrates.clocks import stub
from splitbrain.substrates.clocks.client import problems_here
from splitbrain.substrates.clocks.tracer import Tracer
from splitbrain.substrates.clocks.vdso import relocate

HOUR_S = 3600


def test_the_machine_code_is_the_assembled_source(tmp_path: Path) -> None:
    if os.uname().machine != "x86_64" or not shutil.which("as"):
        pytest.skip("needs an x86-64 assembler; install binutils")
    source = Path(stub.__file__).with_suffix(".s")
    subprocess.run(["as", source, "-o", "stub.o"], cwd=tmp_path, check=True)
    argv = ["objcopy", "-O", "binary", "-j", ".text", "stub.o", "stub.bin"]
    subprocess.run(argv, cwd=tmp_path, check=True)
    assembled = (tmp_path / "stub.bin").read_bytes()
    assert assembled == stub.CODE, f"stub.CODE must be {assembled.hex()}"


@pytest.mark.parametrize(
    ("function", "copy"),
    [
        ("e9 00010000", "e9 00f1ffff  e9 fbefffff"),  # jmp
        ("f30f1efa 55 4889e5", "f30f1efa 55  e9 fbefffff"),  # endbr64; push rbp
        ("83ff0f 7710 55", "83ff0f 0f87 0cf0ffff  e9 f7efffff"),  # cmp edi, 15; ja
        ("55 488d05 00000000", None),  # a lea that depends on its own address
    ],
)
def test_the_first_instructions_of_other_kernels_are_relocated(function, copy) -> None:
    expected = copy and bytes.fromhex(copy)
    assert relocate(bytes.fromhex(function), 0x1000, 0x2000) == expected


def pause(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)


def torment(program: Path, *, owns_processes: bool) -> None:
    """Change the clocks of ``busy.c`` many times. An existing process is also released each time."""
    busy = subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    clock = SkewedClock()
    tracer = Tracer(clock)
    tracer.owns_processes = owns_processes

    def ask(request: bytes) -> tuple[int, int]:
        busy.stdin.write(request)
        while busy.stdout not in select.select([tracer.wakeup, busy.stdout], [], [])[0]:
            tracer.poll()
        wall_s, waits = busy.stdout.readline().split()  # fails if the program has aborted
        return round((float(wall_s) - time.clock_gettime(0)) / HOUR_S), int(waits)

    def change(method, *arguments) -> None:
        method(*arguments)
        tracer.publish()

    def slow_down_while_paused() -> None:
        """A thread that is paused inside the vDSO must not return the true time afterward."""
        ask(b"s")
        time.sleep(0.02)
        pause(busy.pid)
        tracer.attach(busy.pid)
        change(clock.drift, time.monotonic_ns(), -0.9)
        time.sleep(0.02)
        os.kill(busy.pid, signal.SIGCONT)

    try:
        ask(b"?")
        if owns_processes:  # a sleep for a deadline that was not converted would never end
            clock.advance_to(time.monotonic_ns(), HOUR_S * 10**9)
        for number in range(8):
            if number % 2 and not owns_processes:
                slow_down_while_paused()
            tracer.attach(busy.pid)
            change(clock.jump, HOUR_S * 10**9)
            assert ask(b"r")[0] == 1
            for rate in (0.9, -0.9) * 10:
                change(clock.drift, time.monotonic_ns(), rate)
                ask(b"?")
            os.kill(busy.pid, signal.SIGSTOP)
            os.kill(busy.pid, signal.SIGCONT)
            while ask(b"?")[1] < 3:
                pass
            while (
                not owns_processes and clock.skew(time.monotonic_ns()).monotonic_offset_ns > 0
            ):
                ask(b"?")
            # As with a real clock, this delays a wait on the wall clock until the next jump.
            change(clock.reset, time.monotonic_ns())
            if not owns_processes:
                tracer.detach()
                assert "TracerPid:\t0\n" in Path(f"/proc/{busy.pid}/status").read_text()
                # After a pause, the kernel continues the delayed wait as restart_syscall.
                pause(busy.pid)
                os.kill(busy.pid, signal.SIGCONT)
            assert ask(b"?")[0] == 0
    finally:
        busy.kill()


@pytest.mark.deep_except("filtered")
@pytest.mark.processes
@pytest.mark.parametrize("owns_processes", [True, False], ids=["filtered", "existing"])
def test_a_busy_static_program_survives_many_changes(owns_processes, tmp_path: Path) -> None:
    if problem := problems_here()["vdso"]:
        pytest.skip(problem)
    if not shutil.which("cc"):
        pytest.skip("needs a C compiler; install gcc")
    source, program = Path(__file__).with_name("busy.c"), tmp_path / "busy"
    subprocess.run(["cc", "-O2", "-static", "-pthread", source, "-o", program], check=True)
    # A tracer reaps all children and takes over SIGCHLD, so it needs a process of its own.
    code = (
        f"import test_tracer as t; t.torment({str(program)!r}, owns_processes={owns_processes})"
    )
    subprocess.run([sys.executable, "-c", code], cwd=source.parent, check=True, timeout=120)
