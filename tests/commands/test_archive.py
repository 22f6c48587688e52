"""``splitbrain export``, when it packs a run for a bug report."""

from __future__ import annotations

import json
import re
import shutil
import tarfile
from pathlib import Path

import pytest

from splitbrain.campaigns.subjects import subject_of
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.record import FindingRecord, write_record

OWN_SERVICE = Path(__file__).parents[2] / "examples/own_service"
MARKUP = "``` <img src=x> [link](https://example.org) @someone"


def exported(invoke, run: Path, to: Path, *flags: str) -> Path:
    """Export a run, unpack its archive, and return the directory."""
    result = invoke("export", run, "-o", to.with_suffix(".tgz"), *flags)
    assert result.exit_code == 0, result.output
    with tarfile.open(to.with_suffix(".tgz")) as archive:
        assert all(info.isreg() for info in archive)
    shutil.unpack_archive(to.with_suffix(".tgz"), to)
    (directory,) = to.iterdir()
    return directory


@pytest.mark.processes
def test_the_archive_of_a_real_run_opens_without_the_original(invoke, tmp_path: Path) -> None:
    source = (OWN_SERVICE / "own_service.py").read_text()
    server = b"print('hello', flush=True)\n" + (OWN_SERVICE / "server.py").read_bytes()
    plugin = tmp_path / "plugin.py"
    source = re.sub(r"(?m)^SERVER = .*", lambda _: f"SERVER = {server!r}", source)
    plugin.write_text(source + "Client.get = lambda self, key: 12345678\n")
    flags = "register --on local --system own-service --nodes 1 --time-limit 0.5"
    store = tmp_path / "store"
    result = invoke("run", *flags.split(), "--load", plugin, "--results-dir", store)
    assert result.exit_code == 1, result.output
    assert not (store / "latest" / "data").exists()
    (store / "latest" / "logs" / "link.log").symlink_to(plugin)

    run = exported(invoke, store / "latest", tmp_path / "unpacked")
    plugin.unlink()
    assert re.search(r"(?m)^ +\d+\.\d{6} n1 +hello$", (run / "merged.log").read_text())
    assert not {"journal.jsonl", "config", "link.log"} & {
        path.name for path in (*run.iterdir(), *(run / "logs").iterdir())
    }
    with tarfile.open(run / "postmortem/nodes/n1/data.tar.gz") as data:
        assert "log.jsonl" in data.getnames()
    summary = (run / "summary.md").read_text()
    assert "--primary n1" in summary
    assert "- Failure rate: not measured\n- Cause: not measured\n" in summary
    assert f"splitbrain verify ./{run.name}\n" in summary
    copy = run / "postmortem/plugins/plugin.py"
    assert subject_of(run).run.spec.load == (str(copy),)
    assert invoke("check", run, "--load", copy).exit_code == 1
    assert invoke("report", run, "--load", copy).exit_code == 0


def test_the_summary_has_the_rate_and_the_cause_as_plain_text(
    invoke, invalid_run: Path, tmp_path: Path
) -> None:
    identity = subject_of(invalid_run).record.identity
    diagnosis = Diagnosis(statement=f"needs a partition {MARKUP}")
    write_record(
        invalid_run, FindingRecord(identity=identity, rate=Counts(5, 6), diagnosis=diagnosis)
    )
    result = json.loads((invalid_run / "result.json").read_text())
    result["details"].append(f"log\n{MARKUP}")
    (invalid_run / "result.json").write_text(json.dumps(result))
    merged_log = (invalid_run / "merged.log").read_text()
    (invalid_run / "merged.log").unlink()  # as in a run of an earlier version

    run = exported(invoke, invalid_run, tmp_path / "unpacked")
    assert (run / "merged.log").read_text() == merged_log
    summary = (run / "summary.md").read_text()
    assert "- Failure rate: 5 of 6 repeated runs\n- Cause: needs a partition " in summary
    assert re.search(r"\n1\. At [\d.]+ s, .*; healed at ", summary)
    assert f"\n{MARKUP}\n````\n" in summary
    prose = re.sub(r"(?ms)^(`{3,})text\n.*?^\1$", "", summary)
    assert not any(text in prose for text in ("```", "<img", "[link]", "://", "@someone"))


def test_an_established_cause_replaces_the_faults_before_the_anomaly(
    invoke, invalid_run: Path, tmp_path: Path
) -> None:
    diagnosis = Diagnosis(statement="needs a kill", established=True, needs=("kill",))
    identity = subject_of(invalid_run).record.identity
    write_record(invalid_run, FindingRecord(identity=identity, diagnosis=diagnosis))
    result = json.loads((invalid_run / "result.json").read_text())
    result["details"] = [
        "  fault     paused",
        "  sequence  a",
        "  1.000 s  step",
        "3 anomalies",
    ]
    (invalid_run / "result.json").write_text(json.dumps(result))
    summary = (exported(invoke, invalid_run, tmp_path / "unpacked") / "summary.md").read_text()
    assert f"{result['sentence']}\n  cause      needs a kill\n3 anomalies\n" in summary


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("-o history.edn", "add --format edn"),
        ("--key 1", "require --format edn"),
        ("--kind nosuch", "no anomaly of the kind"),
        ("--kind lost-write --format edn", "only to archives"),
    ],
)
def test_flags_that_do_not_apply_are_rejected(
    invoke, invalid_run: Path, tmp_path: Path, monkeypatch, flags: str, message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    result = invoke("export", invalid_run, *flags.split())
    assert (result.exit_code, message in " ".join(result.stderr.split())) == (2, True)
    assert not list(tmp_path.glob("*.gz"))
