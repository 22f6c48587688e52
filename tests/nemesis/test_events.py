"""Faults that wait for an event on real nodes: validation, schedules, verdicts and replay."""

from pathlib import Path

import msgspec
import pytest

import splitbrain
from splitbrain.campaigns.replay import replay, stored_catalog
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.errors import MalformedFile, RequestError, Unsupported
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec
from splitbrain.substrates.lossy_disk.client import why_impossible

EXAMPLE = str(Path(__file__).parents[2] / "examples" / "snapshot_store" / "snapshot_store.py")
STORE = {"load": (EXAMPLE,), "system": "snapshot-store", "nodes": 1, "on": "local", "seed": 1}
needs_fuse = pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible()))


def resolved(**settings):
    catalog = catalogs.load((EXAMPLE,), catalogs.builtin())
    defaults = {**STORE, "workload": "set", "nemesis": "kill"}
    return resolve(make_spec({**defaults, **settings}, catalog), catalog)


def starts(run):
    return [fault for fault in run.faults if fault.f.startswith("start-")]


@pytest.mark.parametrize(
    ("at", "settings", "error", "words"),
    [
        ("leader-chang", {}, RequestError, "leader-change"),
        ("log", {}, RequestError, "needs a regular expression"),
        ("log:elected", {}, RequestError, r"NAME\(PATTERN\)"),
        ("log(a[)", {}, RequestError, "not a valid regular expression"),
        ("log(a,restart", {}, RequestError, r"NAME\(PATTERN\)"),
        ("restart(n1)", {}, RequestError, "does not take a pattern"),
        ("after-fsync#0", {}, RequestError, "at least 1"),
        ("after-fsync(/data/log)", {}, RequestError, "relative"),
        (",", {}, RequestError, "is empty"),
        ("restart", {"nemesis": "none"}, RequestError, "has no faults"),
        ("leader-change", {}, Unsupported, "Increase --nodes"),
        ("leader-change", {"nodes": 3}, Unsupported, "does not report its leader"),
        ("disk-call", {"system": "minitikv"}, Unsupported, "observes disk calls"),
        ("restart", {"system": "minitikv", "on": "sim"}, Unsupported, "--on local"),
    ],
)
def test_unusable_event_is_rejected_before_the_run(at, settings, error, words):
    with pytest.raises(error, match=words):
        resolved(options={"at": at}, **settings)


@pytest.mark.parametrize(
    "parameters",
    [
        {"at": []},
        {"at": ["restart", 3]},
        {"at": "log(()"},
        {"at": "restart", "node": "n9"},
        {"at": "restart", "within_s": "long"},
        {"at": "disk-call", "delay_s": 1},
    ],
)
def test_malformed_scheduled_trigger_is_rejected_with_its_position(parameters):
    with pytest.raises(MalformedFile, match="fault 1"):
        resolved(faults=[(1, 2, "kill", parameters)])


def test_recorded_event_is_awaited_again_or_else_replayed_at_its_time():
    struck = {"at": "restart", "node": "n1", "struck_ns": 7, "event": "n1 was restarted"}
    kill = ScheduledFault(time_ns=5, f="start-kill", targets=("n1",), parameters=struck, id="k")
    miss = {"at": "restart", "struck_ns": None}
    faults = [kill, ScheduledFault(time_ns=6, f="start-kill", parameters=miss, id="m")]
    assert resolved(faults=faults).spec.schedule == (kill,)
    simulated = resolved(faults=faults, system="minitikv", on="sim").spec.schedule
    assert simulated == (msgspec.structs.replace(kill, time_ns=7, parameters={}),)


PLUGIN_FAULT = """
import splitbrain as sb

marked = set()

async def inject(run, node): marked.add(node)
async def heal(run, node): marked.discard(node)
async def probe(run, node): return node in marked

NEMESES = {"mark": sb.fault("mark", inject, heal, probe)}
"""


@pytest.mark.processes
def test_log_line_triggers_a_plugin_fault_and_a_missed_event_is_unknown(tmp_path):
    (tmp_path / "mark.py").write_text(PLUGIN_FAULT)
    run = splitbrain.run(
        "set",
        **{**STORE, "load": (EXAMPLE, str(tmp_path / "mark.py"))},
        faults=[
            (0, None, "mark", {"at": r"log(snapshot of \d{1,3} (keys|<b>))", "within_s": 60}),
            (0.1, 0.3, "kill"),
            (0.2, 2.5, "kill", {"at": "log(never: printed)"}),
        ],
        time_limit=3,
        results_dir=tmp_path,
    )
    (mark,) = (fault for fault in starts(run) if fault.f == "start-mark")
    assert mark.parameters["event"].startswith("n1 logged: saved a snapshot of")
    assert run.verdict == "unknown"
    assert "no fault was triggered by log(never: printed)" in run.result.summary
    report = (run.directory / "report.html").read_text()
    assert "when n1 logged: saved a snapshot" in report
    assert "(keys|<b>)" not in report


@pytest.mark.deep
@pytest.mark.processes
def test_other_faults_cause_the_awaited_events(tmp_path):
    run = splitbrain.run(
        "register", on="local", nodes=3, nemesis="kill", options={"at": "leader-change,restart"},
        nemesis_interval=1, time_limit=10, seed=1, results_dir=tmp_path,
    )  # fmt: skip
    triggered = [fault for fault in starts(run) if "event" in fault.parameters]
    assert {fault.parameters["at"] for fault in triggered} == {"leader-change", "restart"}
    assert run.verdict == "valid"


def power_at_disk_calls(tmp_path, **options):
    options = {"at": "disk-call", "keys": 50, **options}
    return splitbrain.run(
        "set", **STORE, nemesis="power", options=options, nemesis_interval=0.7, time_limit=20,
        results_dir=tmp_path,
    )  # fmt: skip


@needs_fuse
@pytest.mark.deep
@pytest.mark.processes
def test_power_loss_at_disk_calls_finds_the_early_rename_and_replays(tmp_path):
    assert power_at_disk_calls(tmp_path, **{"snapshot-store.fixed": True}).verdict == "valid"
    run = power_at_disk_calls(tmp_path)
    assert run.verdict == "invalid"
    again = replay(run.directory, stored_catalog(run.directory, ()), tmp_path)
    assert again.outcome == "same"
