"""SQLite on the simulated disk, clock and threads."""

import asyncio
import itertools
import shutil
import sqlite3
from contextlib import closing

import pytest

from splitbrain.errors import CannotError, Unsupported
from tests.substrates.sim.python.programs import finish, output, run_program, simulate, start

OPTIONS = {"sim-preload": "sqlite3"}
WRITER = """
import sqlite3, sys, time
database = sqlite3.connect("data/db", isolation_level=None)
database.executescript(sys.argv[1])
database.execute("create table t as select 0 as x, zeroblob(3000) from (values (1), (2))")
time.sleep(1)
for number in (1, 2):
    try:
        database.execute("update t set x = ?", [number])
        print(number)
    except sqlite3.Error as error:
        print(error.sqlite_errorname)
    time.sleep(0.5)
database.close()
"""
"""Each transaction changes two pages."""


def lose_power_at(index, pragmas, copy):
    """Return the trigger point with this index, and the commits lost there. None if there is none."""

    async def test(testbed):
        node, points, reached = testbed.node("n1"), [], asyncio.Event()

        def observe(_node, call, side, _can_hold):
            points.append("log" if isinstance(call, str) else f"{side} {call.kind} {call.path}")
            if len(points) > index:
                reached.set()
            return reached.is_set(), False

        await start(node, WRITER, pragmas)
        await asyncio.sleep(0.9)
        await testbed.settle()
        node.setting.observers.update(observe, is_active=True)
        try:
            await asyncio.wait_for(reached.wait(), 3)
        except TimeoutError:
            return None
        acknowledged = len(await output(node))
        await node.power()
        assert len(points) == index + 1
        with closing(
            sqlite3.connect(shutil.copytree(node.files.path, copy) / "db")
        ) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            (first,), (second,) = database.execute("select x from t")
        assert first == second or "off" in pragmas
        return points[index], max(0, acknowledged - min(first, second))

    return simulate(test, seed=index, options=OPTIONS, power=True)


@pytest.mark.deep_except("-1-*", "*synchronous=off-*")
@pytest.mark.parametrize(
    ("pragmas", "most_lost", "expected_points"),
    [
        # Removing the journal commits a transaction, and only EXTRA syncs that removal.
        ("", 1, {"before create db-journal", "after fsync .", "after unlink db-journal"}),
        ("pragma synchronous=extra", 0, {"after write db", "before fsync db"}),
        ("pragma journal_mode=wal", 0, {"after write db-wal", "before fsync db"}),
        pytest.param(
            "pragma journal_mode=truncate",
            0,
            {"after truncate db-journal"},
            marks=pytest.mark.deep,
        ),
        ("pragma journal_mode=wal; pragma synchronous=off", 2, set()),
    ],
)
def test_power_loss_at_every_disk_call(pragmas, most_lost, expected_points, tmp_path):
    results = (lose_power_at(it, pragmas, tmp_path / str(it)) for it in itertools.count())
    points, losses = zip(*itertools.takewhile(bool, results), strict=True)
    assert expected_points <= set(points)
    assert max(losses) == most_lost


@pytest.mark.parametrize(
    ("error", "reported"), [("EIO", "SQLITE_IOERR_FSYNC"), ("ENOSPC", "SQLITE_FULL")]
)
def test_a_disk_fault_fails_the_commit(error, reported):
    async def test(testbed):
        await start(testbed.node("n1"), WRITER, "pragma journal_mode=wal")
        await asyncio.sleep(0.9)
        await testbed.fail_disk("n1", error)
        await asyncio.sleep(0.5)
        await testbed.fail_disk("n1", None)
        return await finish(testbed.node("n1"))

    assert simulate(test, options=OPTIONS, disk_faults=True) == [reported, "2"]


def test_the_seed_determines_random_numbers_times_and_the_order_of_writers():
    source = """
    import hashlib, sqlite3, threading
    def write(number):
        with sqlite3.connect("data/db") as own:
            own.execute("insert into t values (?, random(), julianday())", [number])
    database = sqlite3.connect("data/db")
    database.executescript("pragma journal_mode=wal; create table t (a, b, c)")
    threads = [threading.Thread(target=write, args=[it]) for it in range(8)]
    for thread in threads: thread.start()
    for thread in threads: thread.join()
    for column in zip(*database.execute("select * from t")): print(column)
    print(hashlib.sha256(open("data/db-wal", "rb").read()).hexdigest())
    print(*database.execute("pragma database_list"))
    """
    first, again, other = (run_program(source, seed=it, options=OPTIONS) for it in (1, 1, 2))
    assert first == again
    assert [a == b for a, b in zip(first, other, strict=True)] == [False] * 4 + [True]


def test_a_busy_thread_does_not_starve_the_other_users_of_its_connection():
    source = """
    import sqlite3, threading, time
    database = sqlite3.connect("data/db", isolation_level=None, check_same_thread=False)
    threading.Timer(0.01, lambda: print(*database.execute("select 1"))).start()
    for number in range(50): database.execute(f"pragma user_version={number}")
    print("done")
    """
    assert run_program(source, options=OPTIONS) == ["(1,)", "done"]


@pytest.mark.parametrize(
    "stand_in", ["sys", "_ctypes"]
)  # built in, and without SQLite's symbols
def test_a_library_that_cannot_be_redirected_stops_the_run_when_it_is_used(stand_in):
    source = f"""
    import sqlite3, {stand_in}
    from splitbrain.guest import sqlite
    sqlite.find_spec, sqlite._Library.simulated = lambda _: {stand_in}.__spec__, None
    sqlite.install()
    sqlite3.connect(":memory:")
    """
    with pytest.raises(CannotError, match=r"statically linked .*main\.py:5") as caught:
        run_program(source, options=OPTIONS)
    assert not isinstance(caught.value, Unsupported), "pytest would skip the test"


def test_a_library_that_is_not_simulated_can_be_used():
    source = """
    import sqlite3
    from splitbrain.guest import sqlite
    print(sqlite._Library.simulated, *sqlite3.connect(":memory:").execute("select 1").fetchone())
    """
    assert run_program(source, options={**OPTIONS, "sim-sqlite": False}) == ["None 1"]


def test_closing_a_connection_that_another_thread_waits_for_stops_the_run():
    source = """
    import sqlite3, threading, time
    database = sqlite3.connect("data/db", check_same_thread=False)
    threading.Timer(0.01, database.executescript, ["select 1"]).start()
    database.executescript("create table t (x)")
    database.close()
    """
    options = OPTIONS | {"sim-fsync-ms": 100}
    with pytest.raises(Unsupported, match=r"closed an SQLite connection .*main\.py:5"):
        [run_program(source, seed=it, options=options) for it in range(20)]  # it is a race


def test_a_function_that_blocks_keeps_its_connection_locked():
    source = """
    import sqlite3, threading, time
    database = sqlite3.connect(":memory:", check_same_thread=False)
    database.create_function("slow", 0, lambda: print("in") or time.sleep(1) or print("out"))
    for _ in range(3):
        threading.Thread(target=database.executescript, args=["select slow()"]).start()
    """
    assert run_program(source, options=OPTIONS) == ["in", "out"] * 3
