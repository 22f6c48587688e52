"""Threads switch in the simulator exactly where they can switch on CPython."""

import subprocess
import sys

import pytest

from tests.substrates.sim.python.programs import run_program

# Each function increments a counter, and the program prints those that lost an increment.
COUNTERS = """
import collections, itertools, operator, sys, threading, time

sys.setswitchinterval(1e-6)
lock, local = threading.Lock(), threading.local()

def load(box): return box[0]
def nothing(): pass
class Cell:
    def __init__(self, box): self.box = box
    @property
    def value(self): return self.box[0]

def safe_augmented(box): box[0] += 1
def safe_statements(box):
    old = box[0]
    if old >= 0:
        box[0] = old + 1
def safe_return(box): box[0] = load(box) + 1
def safe_property(box): box[0] = Cell(box).value + 1
def safe_local(box):
    local.old = box[0]
    box[0] = local.old + 1
def safe_first_iteration(box):
    while (old := box[0]) >= 0:
        box[0] = old + 1
        break
def safe_c_loop(box): next(box.setdefault(1, map(box.__setitem__, itertools.repeat(0), map(
    operator.itemgetter(0), zip(itertools.count(1), iter(time.time, None))))))
def safe_lock(box):
    with lock:
        box[0] = abs(box[0]) + 1

def racy_c_call(box): box[0] = box.get(0) + 1
def racy_c_type(box): box[0] = dict(box)[0] + 1
def racy_entry(box):
    old = box[0]
    # The name of a site does not count this line.
    nothing()
    box[0] = old + 1
def racy_for(box):
    old = box[0]
    for _ in "ab":
        pass
    box[0] = old + 1
def racy_while(box):
    old, left = box[0], 2
    while left:
        left -= 1
    box[0] = old + 1
def racy_clock(box): box[0] += time.time() > 0
def racy_library(box): collections.Counter.subtract(box, [0]); box[0] += 2

def repeat(function, box, pause_s):
    for _ in range(rounds):
        function(box)
        if pause_s:
            time.sleep(pause_s)

rounds = int(sys.argv[1])
for name, function in list(globals().items()):
    if name.startswith(("safe_", "racy_")):
        box = {0: 0}
        arguments = function, box, float(sys.argv[2])
        threads = [threading.Thread(target=repeat, args=arguments) for _ in range(4)]
        for thread in threads: thread.start()
        for thread in threads: thread.join()
        if box[0] != 4 * rounds:
            print(name)
"""
RACY = {
    line[4:].partition("(")[0] for line in COUNTERS.splitlines() if line.startswith("def racy")
}


def test_only_the_races_that_cpython_allows_occur():
    lost = {
        name for seed in (1, 2, 3) for name in run_program(COUNTERS, "60", "0.01", seed=seed)
    }
    assert lost == RACY


# The threads take turns to empty a list, and count the races between the loop's test and its body.
DRAINING = """
import sys, threading, time

sys.setswitchinterval(1e-6)
items, races = [], []

def drain():
    for _ in range(int(sys.argv[1])):
        items.extend("abc")
        while items:
            if not items:
                races.append(1)
            items[-1:] = ()
        if pause_s := float(sys.argv[2]):
            time.sleep(pause_s)

threads = [threading.Thread(target=drain) for _ in range(4)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(bool(races))
"""


def test_a_switch_follows_the_test_of_a_loop_only_before_python_3_14():
    can_race = sys.version_info < (3, 14)
    assert run_program(DRAINING, "200", "0.002") == [str(can_race)]
    if not can_race:
        assert (
            subprocess.check_output([sys.executable, "-c", DRAINING, "50000", "0"])
            == b"False\n"
        )


def test_cpython_loses_no_increment_in_the_safe_functions():
    output = subprocess.check_output([sys.executable, "-c", COUNTERS, "20000", "0"], text=True)
    assert set(output.split()) <= RACY


@pytest.mark.parametrize(
    ("options", "lost"),
    [
        ({"sim-stalls": "none"}, []),
        ({"sim-stalls": "main.py:racy_entry+2"}, ["racy_entry"]),
    ],
)
def test_options_limit_the_stalls(options, lost):
    assert run_program(COUNTERS, "20", "0.01", options=options) == lost


def test_no_thread_is_stalled_inside_a_lock_of_c_code():
    program = """
    import io, threading, time

    class Raw(io.RawIOBase):
        size = 0
        def writable(self): return True
        def write(self, data):
            Raw.size += len(bytes(data))
            return len(data)

    files = io.BufferedWriter(Raw(), 4), open("data/log", "wb", 4)
    def work():
        import colorsys
        for _ in range(50):
            for file in files:
                file.write(b"abc")
                file.flush()
            time.sleep(0.002)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads: thread.start()
    for thread in threads: thread.join()
    print(Raw.size, files[1].tell())
    """
    assert run_program(program) == ["600 600"]


def test_a_spinning_thread_lets_others_run():
    program = """
    import threading
    done = []
    threading.Timer(0.08, done.append, [1]).start()
    while not done:
        pass
    print("done")
    """
    assert run_program(program) == ["done"]


def test_tasks_alternate_but_keep_the_orders_that_asyncio_guarantees():
    program = """
    import asyncio

    async def main():
        loop, steps = asyncio.get_running_loop(), []
        async def task(name, future):
            await future
            steps.append(name)
            for _ in range(3):
                await asyncio.sleep(0)
            steps.append(name)
        futures = [loop.create_future() for _ in "ab"]
        loop.call_later(0.010, futures[0].set_result, 0)
        loop.call_later(0.013, futures[1].set_result, 0)
        await asyncio.gather(*map(task, "ab", futures))
        return "".join(steps)

    print(*sorted({asyncio.run(main()) for _ in range(150)}))
    """
    assert run_program(program) == ["aabb abab"]
    assert run_program(program, options={"sim-stalls": "none"}) == ["aabb"]
