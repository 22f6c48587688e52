"""Garbage is collected during a long computation, but never inside a simulated call."""

import pytest

from tests.substrates.sim.python.programs import run_program

PROGRAM = """
import os, sys, threading, time

class Cycle:
    alive = most = 0
    callers = set()

    def __init__(self):
        self.itself = self
        Cycle.alive += 1
        Cycle.most = max(Cycle.most, Cycle.alive)

    def __del__(self):
        Cycle.alive -= 1
        Cycle.callers.add(os.path.basename(sys._getframe(1).f_code.co_filename))

{setup}
for _ in range(30_000):
    Cycle(), {call}
print(Cycle.most, *Cycle.callers)
"""


@pytest.mark.parametrize(
    ("setup", "call"),
    [
        ("", ""),
        ("", "os.sched_getaffinity(0)"),
        ("threading.Timer(5, int).start()", ""),
    ],
)
def test_a_computation_that_never_blocks_keeps_little_garbage(setup, call):
    (line,) = run_program(PROGRAM.format(setup=setup, call=call))
    most, *callers = line.split()
    assert int(most) < 15_000
    assert set(callers) <= {"main.py", "garbage.py", "preemption.py"}
