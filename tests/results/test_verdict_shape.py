"""All verdicts share one set of labels, and their brief form fits on a screen."""

import re
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.checkers.compose import merge
from splitbrain.checkers.verdict import Step
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.results.verdict_layout import Form, Label
from splitbrain.results.verdict_text import verdict_lines, verdict_text
from splitbrain.results.verdict_text.notes import NOTE_LABELS
from tests.checkers.scripts import scripted

SOURCE = Path(sb.__file__).parent
PAGE = Path(__file__).resolve().parents[2] / "docs" / "concepts" / "verdicts.md"
PRINTED = re.compile(r'\b(?:Entry|labeled|wrapped)\(\s*(?:label=)?f?"([^"{]+)"')
STORED = re.compile(r'(?:\blabel=|_LABEL: Final = |_note\(\s*)"([^"]+)"')
HINT = "  next       to see what was omitted, add --verbose"


def test_bundled_code_prints_only_the_documented_labels():
    documented = re.findall(r"^\|[^|]*\| `([a-z ]+)` \|", PAGE.read_text(), re.MULTILINE)
    assert documented == list(Label)
    printed, stored = set(), set()
    for file in SOURCE.rglob("*.py"):
        source = file.read_text()
        if "results.verdict_layout import" in source:
            printed.update(PRINTED.findall(source))
        if re.search(
            r"checkers\.statement import .*\bNote\b|^class Note\(", source, re.MULTILINE
        ):
            stored.update(STORED.findall(source))
    assert {label for label in printed if not label[0].isdigit()} <= set(Label)
    assert stored - set(Label) == set(NOTE_LABELS)


def test_brief_form_is_short_and_keeps_its_limits():
    steps = tuple(Step(n, n * 10**9, f"step {n}") for n in range(40))
    anomalies = [sb.Anomaly(kind="stale-read", explanation="old", steps=steps)]
    anomalies += [sb.Anomaly(kind=f"odd-{n}", explanation="odd") for n in range(30)]
    notes = (
        sb.Note(label="samples", lines=tuple(f"sample {n}" for n in range(40))),
        sb.Note(label="skipped", lines=tuple(f"limit {n}" for n in range(5))),
    )
    statement = sb.Statement(headline="odd", notes=notes)
    result = merge({"own": sb.Result.of("invalid", statement, anomalies=tuple(anomalies))})
    entries = verdict_text(result).entries
    brief, full = verdict_lines(entries, Form.BRIEF), verdict_lines(entries, Form.FULL)
    assert len(brief) <= 22 < len(full)
    assert brief.count(HINT) == 1
    assert HINT not in full
    for text in ("step 0", "step 39", "31 anomalies: 1 stale read", *notes[1].lines):
        assert any(text in line for line in brief), text
    assert sum("sample " in line for line in full) == 40


@pytest.mark.parametrize(
    ("faults", "untested"),
    [
        ("", ["faults, because the run had none; to inject some, add --nemesis all"]),
        ("power clock-jump", ["other faults, such as partitions, pauses and disk faults"]),
        ("partition power pause-etcd clock-drift disk-full", []),
    ],
)
def test_valid_run_names_the_ordinary_faults_that_it_did_not_test(faults, untested):
    schedule = [ScheduledFault(time_ns=0, f=f"start-{name}") for name in faults.split()]
    result, spec = sb.Result(verdict="valid", summary="fine"), sb.TestSpec(workload="register")
    text = verdict_text(result, scripted("write 1, read 1"), spec, schedule)
    assert [line for label, line in text.evidence if label == Label.UNTESTED] == untested
