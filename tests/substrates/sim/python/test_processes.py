import asyncio
import ctypes.util
import os

import pytest

from splitbrain.contracts.testbed import Program
from splitbrain.env.coverage import Visits
from splitbrain.errors import CannotError, Unsupported
from splitbrain.guest.garbage import IS_INCREMENTAL
from splitbrain.substrates.sim.python.command import python_entry
from tests.substrates.sim.python.programs import finish, output, run_program, simulate, start

DRAWS = """
import os, random, secrets, threading, time, uuid
random.seed()
print(random.random())
print(random.Random().random())
print(secrets.token_hex(8))
print(os.urandom(8))
print(uuid.uuid4())
print(uuid.uuid1())
print(time.monotonic())
order = []
threads = [threading.Timer(1, order.append, [it]) for it in range(12)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print(order)
"""


def draws(seed):
    async def test(testbed):
        for node in testbed.nodes.values():
            await start(node, DRAWS)
        return [await finish(node) for node in testbed.nodes.values()]

    # A stall between two starts would give the timers different deadlines, which fix their order.
    return simulate(test, nodes=("n1", "n2"), seed=seed, options={"sim-stalls": "none"})


def test_randomness_and_thread_order_repeat_but_differ_between_nodes_and_seeds():
    first, second = draws(1)
    assert [first, second] == draws(1)
    assert len(first) == 8
    for lines in zip(first, second, draws(2)[0], strict=True):
        assert len(set(lines)) == 3, lines


FINALIZERS = """
import gc, queue, random, threading, time
gc.set_threshold(random.randrange(1, 10), 1000, 1000)
class Cycle:
    collected = 0
    def __init__(self): self.me = self
    def __del__(self):
        Cycle.collected += 1
        time.sleep(0.001)
def echo(source, target):
    kept = []
    for number in range(100):
        [Cycle() for _ in range(random.randrange(4))]
        target.put(number)
        Cycle()
        kept.append([([],) for _ in range(random.randrange(4))])  # empties the free lists
        source.get()
queues = queue.SimpleQueue(), queue.Queue()
other = threading.Thread(target=echo, args=queues[::-1], daemon=True)
other.start()
threading.Thread(target=echo, args=queues, daemon=True).start()
other.join(60)
print(other.is_alive(), gc.isenabled(), Cycle.collected > 0)
gc.disable()
time.sleep(1)
before = Cycle.collected
[Cycle() for _ in range(100)]
time.sleep(1)
print(gc.isenabled(), Cycle.collected - before)
"""


@pytest.mark.skipif(not IS_INCREMENTAL, reason="only for Python 3.14.0 to 3.14.4")
def test_the_incremental_collector_never_switches_threads():
    with pytest.raises(CannotError, match=r"blocked in a finalizer .* 3\.14\.5 or later"):
        run_program(FINALIZERS)
    preemptible = FINALIZERS.replace("time.sleep(0.001)", "threading.Lock().acquire()")
    for seed in range(10):
        assert run_program(preemptible, seed=seed) == ["False True True", "False 0"]


@pytest.mark.skipif(IS_INCREMENTAL, reason="this collector does not let finalizers block")
def test_the_garbage_collector_can_run_finalizers_that_block():
    for seed in range(10):
        assert run_program(FINALIZERS, seed=seed) == ["False True True", "False 0"]


def test_shared_libraries_are_found_without_a_subprocess():
    names = ["c", "m", "resolv", "missing"]
    source = f"import ctypes.util; print(list(map(ctypes.util.find_library, {names})))"
    assert run_program(source) == [str(list(map(ctypes.util.find_library, names)))]


def test_the_cpu_affinity_is_restored_even_after_an_error():
    allowed = os.sched_getaffinity(0)
    with pytest.raises(Unsupported):
        run_program("import subprocess; subprocess.run(['true'])")
    assert os.sched_getaffinity(0) == allowed


def test_sets_of_objects_have_the_same_order_in_every_process():
    source = """
    class Item:
        def __init__(self, number): self.number = number
    print([it.number for it in {Item(it) for it in range(200)}], {"a", "b", "c", "d", "e"})
    """
    assert len({tuple(run_program(source)) for _ in range(4)}) == 1
    assert run_program(source) != run_program(source, options={"sim-hash-seed": 1})


@pytest.mark.parametrize(
    ("statement", "action"),
    [
        ("subprocess.run(['true'])", "started a subprocess"),
        ("os.system('true')", "started a subprocess"),
        ("ctypes.CDLL(None).socket(2, 1, 0)", "called C code that opens a socket (socket) at"),
        ("ctypes.CDLL(None).usleep(1000)", "called C code that sleeps ("),
        (
            "os.fork() or ctypes.CDLL(None).alarm(1)",
            "called C code that sets a timer (alarm) at",
        ),
        ("ctypes.CDLL(None).system(b'true')", "called C code that starts a subprocess at"),
        (
            "faulthandler.dump_traceback_later(100, file=2)",
            "called C code that starts a thread at",
        ),
        (
            "ctypes.CDLL(None).sem_wait(ctypes.create_string_buffer(32))",
            "called C code that waits for a lock (futex) at",
        ),
        ("ctypes.pythonapi.PyThreadState_SetAsyncExc(1, None)", "raised an exception in"),
        ("_, end = os.pipe(); os.fork() or os.write(end, b'.')", "wrote to a pipe in a child"),
        ("socket.socket(socket.AF_UNIX)", "opened a socket that is neither TCP nor UDP"),
        ("while True: pass", "ran for 0.2 s without blocking"),
    ],
)
def test_escape_stops_the_run_and_names_the_line(statement, action):
    source = f"import ctypes, faulthandler, os, socket, subprocess\n\n{statement}\n"
    with pytest.raises(Unsupported) as caught:
        run_program(source, options={"sim-watchdog-s": 0.2})
    assert str(caught.value).startswith(f"node n1 {action}")
    assert "main.py:3 in <module>" in str(caught.value)
    assert "--on local" in str(caught.value)


def test_sync_in_c_code_stops_only_runs_that_may_lose_power():
    source = """
    import ctypes
    libc = ctypes.CDLL(None)
    libc.fsync(libc.creat(b"data/db", 0o644))
    print("created")
    """
    assert run_program(source) == ["created"]
    with pytest.raises(Unsupported, match=r"syncs a file \(fsync\) at main\.py:3"):
        run_program(source, power=True)


def test_uncaught_exception_is_a_crash_with_its_traceback():
    async def test(testbed):
        await start(testbed.node("n1"), "def load():\n    {}['x']\nload()")
        return await finish(testbed.node("n1")), testbed.crashes()

    lines, (crash,) = simulate(test)
    assert crash.reason == "KeyError: 'x' (main.py:2 in load)"
    assert lines[:2] == [
        "Traceback (most recent call last):",
        '  File "main.py", line 3, in <module>',
    ]


def test_coverage_survives_a_kill_and_lists_unreached_blocks():
    source = """
    import time, splitbrain
    def serve(size):
        "A docstring stays first."
        if size > 1:
            print("large")
        else:
            splitbrain.sometimes(True, "small")
        splitbrain.sometimes(size > 5, "huge")
        splitbrain.sometimes(size == 2, "pair")
        splitbrain.always(size % 2, "odd-size")
        print(serve.__doc__)
        time.sleep(100)
    serve(2)
    """
    visits = Visits()

    async def test(testbed):
        await start(testbed.node("n1"), source)
        await asyncio.sleep(1)
        return await output(testbed.node("n1"))

    assert simulate(test, visits=visits) == ["large", "A docstring stays first."]
    assert set(visits.counts) == {"main.py:4", "main.py:5", "main.py:8", "pair"}
    assert visits.declared.keys() - visits.counts.keys() == {"main.py:7", "small", "huge"}
    (violation,) = visits.violations.values()
    assert violation.text == "always('odd-size') was false at main.py:10"


def test_run_leaves_no_descriptors_or_directories():
    async def test(testbed):
        await start(
            testbed.node("n1"), "open('data/x', 'w').write('x'); __import__('time').sleep(9)"
        )
        await asyncio.sleep(1)
        return testbed.node("n1").directory

    simulate(test, power=True)  # starts the zygote, which stays
    before = os.listdir("/proc/self/fd")
    assert not simulate(test, power=True).parent.exists()
    assert len(os.listdir("/proc/self/fd")) <= len(before)


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (("python3", "-u", "a.py", "-m"), ("script", "a.py", ["-m"])),
        (("python", "-m", "a.b", "c"), ("module", "a.b", ["c"])),
        (("python3", "-O", "a.py"), "its command is not python FILE"),
        (("/opt/other/python3", "a.py"), "it uses /opt/other/python3"),
        (("sh", "-c", "python3 a.py"), "sh is not a Python program"),
    ],
)
def test_command_lines(argv, expected):
    program = Program(name="store", argv=argv)
    if isinstance(expected, str):
        with pytest.raises(Unsupported, match=expected):
            python_entry(program)
    else:
        assert python_entry(program) == expected


def test_configuring_logging_does_not_silence_a_module_that_is_imported_later():
    program = """
    import logging.config
    own = logging.getLogger("own")
    logging.config.dictConfig({"version": 1})
    import asyncio
    print(own.disabled, logging.getLogger("asyncio").disabled)
    """
    assert run_program(program) == ["True False"]
