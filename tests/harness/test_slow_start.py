"""A slow start does not take away the work that precedes a scheduled fault."""

import re
import textwrap

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.first_write import has_written
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.harness.phases import schedule_timing
from splitbrain.history.history import History
from splitbrain.history.op import Op
from tests.commands.test_missing_fsync import PLUGIN, SERVER

S = 10**9


@pytest.fixture
def run(tmp_path):
    """Test a store whose first start is slow, and which loses its data when it restarts."""

    def run(start_s, faults, on="sim", forgets=True, **script):
        directory = tmp_path / str(start_s)
        directory.mkdir(exist_ok=True)
        start = f"os.remove('state') if os.path.exists('state') else time.sleep({start_s})"
        start = start if forgets else f"time.sleep({start_s})"
        server = SERVER.replace("lock, values =", f"import time\n{start}\nlock, values =")
        plugin = directory / "forgetful.py"
        plugin.write_text(f"SERVER, STYLE = {server!r}, 'rewrite'\n{PLUGIN}")
        settings = {"system": "one-file", "nodes": 1, "time_limit": 3, "seed": 1, "on": on}
        return sb.run(
            "register",
            load=str(plugin),
            faults=faults,
            results_dir=directory,
            **settings,
            **script,
        )

    return run


def lead_s(result):
    return (result.faults[0].time_ns - phase_marks(result.history)["main"]) / S


@pytest.mark.processes
def test_a_kill_that_is_due_during_startup_still_follows_writes(run):
    # Some keys must be retired before the kill. All others may be overwritten before they are read.
    options = {"ops-per-key-min": 5, "ops-per-key-max": 10}
    result = run(2, [(1.5, 3, "kill", "n1")], on="local", options=options)
    assert lead_s(result) >= 1.5
    assert result.invalid, str(result)


SLOW_WITNESS = """
    if not PUTS:
        time.sleep(2)
"""
REJECTED_WRITES = """
    if len(PUTS) < 40:
        PUTS.append(key)
        raise sb.Definite("not-ready")
"""


def run_with_random_faults(directory, before_put, **settings):
    """Run a test whose client executes the given lines before each write."""
    put = f"def put(self, key, value):{textwrap.indent(before_put, '    ')}        PUTS.append(key)"
    source = PLUGIN.replace("def put(self, key, value):", put)
    plugin = directory / "slow.py"
    plugin.write_text(f"import time\nSERVER, STYLE, PUTS = {SERVER!r}, 'rename', []\n{source}")
    settings |= {
        "system": "one-file",
        "nodes": 1,
        "seed": 1,
        "on": "local",
        "results_dir": directory,
    }
    return sb.run("register", load=str(plugin), **settings)


@pytest.mark.processes
def test_witness_keys_do_not_use_up_the_time_before_the_first_random_fault(tmp_path):
    result = run_with_random_faults(
        tmp_path, SLOW_WITNESS, nemesis="pause", nemesis_interval=2, time_limit=2.5
    )
    assert lead_s(result) > 0.1


@pytest.mark.processes
def test_the_first_random_kill_waits_for_a_write(tmp_path):
    settings = {"nemesis": "kill", "nemesis_interval": 0.5, "time_limit": 4, "rate": 60}
    no_witness = {"check-durability": False}
    result = run_with_random_faults(tmp_path, REJECTED_WRITES, options=no_witness, **settings)
    assert has_written(result.history, result.faults[0].time_ns) or lead_s(result) >= 2


def test_a_restart_may_take_as_long_as_the_first_start(run):
    result = run(8, [(1, 2, "kill", "n1")], forgets=False)
    assert result.valid, str(result)


@pytest.mark.deep
def test_a_saved_schedule_keeps_its_lead_with_any_startup_time(run):
    first = run(5, [(1, 3, "kill", "n1")])
    saved = first.directory / "faults.jsonl"
    saved.with_name("copy.jsonl").write_text(saved.read_text())
    saved.write_text(
        re.sub(r',"ready_ns":\d+', "", saved.read_text())
    )  # as in earlier releases
    for start_s, name in ((0, "copy.jsonl"), (9, "faults.jsonl"), (9, "spec.json")):
        again = run(start_s, str(first.directory / name))
        assert lead_s(again) == pytest.approx(lead_s(first)) == pytest.approx(1)
        assert again.invalid, str(again)


@pytest.mark.parametrize("fault", ["kill", "power"])
def test_a_crash_before_the_first_write_is_unknown(run, fault):
    result = run(0, [(0, 0.1, fault, "n1")], forgets=False, options={"check-durability": False})
    assert (result.verdict, result.reason) == ("unknown", "no-effect")
    assert "no write was acknowledged before" in result.result.summary


@pytest.mark.parametrize(
    ("substrate", "fault_s", "timing_s"),
    [
        ("local", 3, (20, 30)),
        ("local", 25, (20, 50)),  # this schedule left room for the startup
        ("local", 35, (20, 30)),
        ("sim", 3, (17, 30)),  # stored simulations depend on these times
        ("sim", 25, (0, 30)),
    ],
)
def test_timing_after_a_startup_of_20_seconds(substrate, fault_s, timing_s):
    kill = ScheduledFault(time_ns=fault_s * S, f="start-kill")
    spec = TestSpec(workload="set", substrate=substrate, time_limit_s=10, schedule=(kill,))
    assert schedule_timing(spec, 20 * S) == tuple(seconds * S for seconds in timing_s)


@pytest.mark.parametrize(
    ("before", "expected"),
    [
        ([("write", "ok", 1)], True),
        ([("read", "ok", 1), ("delete", "ok", None), ("write", "info", 1)], False),
        ([("txn", "ok", [["r", 1, None]])], False),
        ([("txn", "ok", [["r", 1, None], ["append", 1, 2]])], True),
        ([("lookup", "ok", 1)], False),
        ([("lookup", "ok", 1), ("store", "fail", 1)], False),
        ([("lookup", "ok", 1), ("store", "ok", 1), ("always-fails", "fail", 1)], True),
    ],
)
def test_only_acknowledged_writes_count(before, expected):
    history = History(
        Op(process=number, time_ns=number, type=kind, f=f, value=value)
        for number, (f, outcome, value) in enumerate([*before, ("store", "ok", 1)])
        for kind in ("invoke", outcome)
    )
    assert has_written(history, before_ns=len(before)) == expected


def test_a_schedule_stays_aligned_with_recorded_operations(run):
    first = run(5, [(1, 3, "kill", "n1")])
    history = str(first.directory / "history.jsonl")
    again = run(0, str(first.directory / "spec.json"), operations=history)
    assert lead_s(again) == pytest.approx(1)
    assert again.invalid, str(again)


def test_a_replay_that_starts_faster_reaches_its_last_fault():
    write = ScriptedOperation(time_ns=20 * S, f="write")
    kill = ScheduledFault(time_ns=29 * S, f="start-kill")
    spec = TestSpec(workload="register", time_limit_s=10, schedule=(kill,), operations=(write,))
    assert schedule_timing(spec, 1 * S) == (0, 30 * S)
