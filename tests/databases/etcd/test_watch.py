"""The ``watch`` workload on etcd, and the known bugs that it finds."""

from __future__ import annotations

import json

import pytest

from splitbrain import Anomaly, Evidence
from splitbrain.contracts.spec import TestSpec
from splitbrain.systems.etcd import EtcdSystem
from splitbrain.systems.etcd.settings import numbers_of
from tests.databases.etcd.server import ETCD, MISSING, etcd

needs_etcd = pytest.mark.skipif(ETCD is None, reason=MISSING)


def run(tool, *args):
    completed = tool.call("run", "watch", "--system", "etcd", "--seed", 1, "--json", *args)
    assert completed.returncode in (0, 1), completed.stdout + completed.stderr
    return json.loads(completed.stdout)


@needs_etcd
@pytest.mark.processes
def test_watches_resume_after_a_kill(tool):
    # The server is up for less than 2 s, in which the default rate may not draw a single delete.
    result = run(
        tool, "--nodes", 1, "--nemesis", "kill", "--nemesis-interval", 1, "--time-limit", 4,
        "--rate", 300, "--option", "min-response-fraction=0", "--option", "reconnect-share=0",
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]
    stats = result["checkers"]["watch"]["stats"]
    assert stats["events"] > 0
    assert stats["watches"] > 5  # each of the five watchers opens one at the start


@needs_etcd
@pytest.mark.processes
def test_requested_progress_overtakes_events_on_an_existing_server(tool, tmp_path):
    with etcd(tmp_path / "data") as address:
        result = run(
            tool, "--endpoints", f"http://{address}", "--time-limit", 3,
            "--option", "watch-progress=requested",
        )  # fmt: skip
    version = numbers_of(result["server"].removeprefix("etcd "))
    if version < (3, 4, 25) or (3, 5) <= version < (3, 5, 8):
        assert result["checkers"]["watch"]["stats"]["kinds"]["false-progress"] > 0
        (report,) = tool.store.glob("watch/2*/report.html")
        assert "Published bugs with similar symptoms: etcd" in report.read_text()
        assert "etcd bug 15220" in report.read_text()
        assert "Likely cause" not in report.read_text()
    else:
        assert result["verdict"] == "valid", result["summary"]


@pytest.mark.parametrize(
    ("kind", "faults", "version", "bug"),
    [
        ("lost-event", ("compact",), "3.4.23", "18089"),
        ("lost-event", ("compact",), "3.4.34", None),
        ("lost-event", ("compact", "kill"), "3.5.17", "19179"),
        ("lost-event", ("kill",), "3.4.23", None),
        ("duplicate-event", ("partition",), "3.5.7", "15271"),
        ("duplicate-event", (), "3.5.7", None),
        ("false-progress", (), "3.4.23", None),
        ("stale-progress", (), "3.6.1", "20221"),
        ("stale-progress", (), "3.7.0", None),
        ("revision-conflict", ("compact", "kill"), "3.4.23", "17780"),
    ],
)
def test_known_bug_is_named_only_if_the_test_can_trigger_it(kind, faults, version, bug):
    spec = TestSpec(workload="watch", system="etcd", vocabulary="watch", nemesis=faults)
    similar = EtcdSystem().similar_bugs(spec, kind, {"version": version}, Evidence())
    assert f"etcd bug {bug}" in similar if bug else similar == ""
    assert EtcdSystem().explain(spec, kind, {"version": version}) == ""


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (("register", "--option", "watch-copies=3"), "applies only to watches"),
        (
            ("watch", "--endpoints", "http://127.0.0.1:1", "--option", "snapshot-entries=9"),
            "cannot be combined with --endpoints",
        ),
    ],
)
def test_options_without_an_effect_are_rejected(args, message, invoke, one_line):
    result = invoke("run", *args, "--system", "etcd")
    assert result.exit_code == 2
    assert message in one_line(result)


@pytest.mark.parametrize(
    ("skipped", "fault", "fits"),
    [("delete", "compact", True), ("put", "compact", False), ("delete", "kill", False)],
)
def test_known_bug_is_named_only_if_the_evidence_fits(skipped, fault, fits):
    spec = TestSpec(
        workload="watch", system="etcd", vocabulary="watch", nemesis=("compact", "kill")
    )
    anomaly = Anomaly(kind="lost-event", explanation="", picture={"skipped": skipped})
    evidence = Evidence(anomaly=anomaly, faults=frozenset({fault}))
    similar = EtcdSystem().similar_bugs(spec, anomaly.kind, {"version": "3.4.23"}, evidence)
    assert ("18089" in similar) == fits
    assert "19179" not in similar


@pytest.mark.parametrize(("retention", "fits"), [("3s", True), ("0", False)])
def test_automatic_compaction_can_trigger_a_known_bug(retention, fits):
    options = {"etcd.auto-compaction-retention": retention}
    spec = TestSpec(workload="watch", system="etcd", vocabulary="watch", options=options)
    similar = EtcdSystem().similar_bugs(
        spec, "lost-event", {"version": "3.4.23"}, Evidence(faults=frozenset())
    )
    assert ("18089" in similar) == fits
