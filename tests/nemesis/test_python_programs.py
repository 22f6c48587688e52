"""Faults, events and routine operations in simulated Python programs."""

from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import fault_bands, observations

OPERATED = {
    "load": (str(Path(__file__).with_name("operated_service.py")),),
    "system": "operated",
    "nodes": 3,
}
STORE = {
    "load": (str(Path(__file__).parents[2] / "examples/snapshot_store/snapshot_store.py"),),
    "system": "snapshot-store",
    "nodes": 1,
}


def run(system, workload="set", **settings):
    defaults = {"on": "sim", "seed": 1, "rate": 20, "concurrency": 3, "results_dir": None}
    return sb.run(workload, **{**defaults, **system, **settings})


def effects(result):
    """Return whether each injection was confirmed, and fail if an observation contradicts it."""
    found = {}
    for band in fault_bands(result.history):
        proofs = [proof.get("effective") for proof in observations(band)]
        assert False not in proofs, band
        found.setdefault(band.fault, []).append(True in proofs)
    return found


def strikes(result):
    starts = (fault for fault in result.faults if fault.f.startswith("start-"))
    return [fault.parameters for fault in starts if fault.parameters.get("struck_ns")]


def client_history(result):
    return [(op.time_ns, op.type, op.value) for op in result.history if op.process >= 0]


HARMLESS = (
    *("partition", "kill", "power", "pause", "restart", "clock-jump", "clock-strobe"),
    *("clock-drift", "delay", "loss", "duplication", "reordering", "corruption", "rate"),
    *("stale-messages", "one-way-delay", "client-net", "disk-slow", "disk-full"),
)


@pytest.mark.deep
@pytest.mark.parametrize("fault", HARMLESS)
@pytest.mark.parametrize("at", [None, "disk-call"])
def test_correct_service_withstands_the_fault(fault, at):
    options = {"targets": "leader"} | ({"at": at} if at else {})
    seed = 3 if fault == "stale-messages" else 1  # with seed 1, no message is overtaken
    result = run(OPERATED, nemesis=fault, options=options, rate=100, time_limit=8, seed=seed)
    assert result.verdict == "valid", result.result.summary
    assert any(map(any, effects(result).values()))


@pytest.mark.parametrize(("unsynced", "verdict"), [(False, "valid"), (True, "invalid")])
def test_power_loss_loses_only_unsynced_writes(unsynced, verdict):
    faults = [(1, 1.2, "kill", "n1"), (2, 2.5, "power", "n1")]
    result = run(OPERATED, faults=faults, options={"unsynced": unsynced}, time_limit=3)
    assert result.verdict == verdict, result.result.summary
    assert effects(result) == {"kill": [True], "power": [True]}


def test_data_fault_finds_files_by_pattern():
    result = run(OPERATED, faults=[(1, 2, "truncate", "n1")], time_limit=2.5)
    assert (result.verdict, effects(result)) == ("invalid", {"truncate": [True]})


def test_routine_operations_run_in_the_simulation():
    faults = [
        (1, None, "transfer"),
        (2, None, "sweep", "n2"),
        (3, None, "change-members", "n3"),
    ]
    result = run(OPERATED, faults=faults, time_limit=5)
    assert result.verdict == "valid", result.result.summary
    assert effects(result) == {"transfer": [True], "sweep": [True], "change-members": [True]}
    result = run(OPERATED, faults=[(0.5, None, "sweep-by-command", "n1")], time_limit=1)
    assert result.verdict == "unknown"
    assert "cannot use node.exec in a simulation" in result.result.summary


@pytest.mark.parametrize(
    ("at", "verdict"),
    [
        ("after-rename(snapshot)", "valid"),  # the rename is lost
        ("before-fsync(snapshot)", "invalid"),
        ("after-fsync(snapshot)", "valid"),
        ("log(saved a snapshot of)#2", "valid"),
    ],
)
def test_power_loss_strikes_exactly_at_the_event(at, verdict):
    faults = [(1, 2.5, "power", {"at": at})]
    # The seed determines whether a rename that was not synced survives.
    result = run(STORE, faults=faults, rate=80, options={"keys": 30}, time_limit=2.6, seed=2)
    assert result.verdict == verdict, result.result.summary
    assert effects(result) == {"power": [True]}


@pytest.mark.deep_except("system0-*")
@pytest.mark.parametrize(
    ("system", "nemesis", "options"),
    [
        (STORE, "kill,pause", {"at": "disk-call,after-write#3,log(snapshot),restart"}),
        (OPERATED, "kill,transfer", {"at": "disk-call,leader-change", "targets": "leader"}),
    ],
)
def test_recorded_schedule_strikes_at_the_same_events(system, nemesis, options):
    settings = {"rate": 40, "time_limit": 9, "nemesis_interval": 0.5}
    first = run(system, nemesis=nemesis, options=options, **settings)
    assert first.verdict == "valid", first.result.summary
    assert any("#" in strike["at"] for strike in strikes(first))
    second = run(system, faults=first.faults, **settings)
    assert strikes(second) == [  # a timer may be rounded up by 1 ns
        {**it, "struck_ns": pytest.approx(it["struck_ns"], abs=5)} for it in strikes(first)
    ]
    assert client_history(second)[:300] == client_history(first)[:300]


def test_event_that_never_occurs_makes_the_verdict_unknown():
    result = run(STORE, faults=[(0.5, 1, "kill", {"at": "log(never)"})], time_limit=1.5)
    assert "no fault was triggered by log(never)" in result.result.summary


def test_occurrences_of_an_event_are_counted_on_each_node():
    kills = [(1, 1.2, "kill", "n1"), (2, 2.2, "kill", "n2"), (3, 3.2, "kill", "n1")]
    waiting = (0.5, 5, "pause", "all", {"at": "restart#2"})
    result = run(OPERATED, faults=[waiting, *kills], rate=5, time_limit=5.5)
    (strike,) = strikes(result)
    assert strike["event"] == "n1 was restarted"
