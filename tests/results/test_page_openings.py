"""Pages open with the answer, set code as code, and have counts that agree."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.bands import NO_TRIGGER
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.hunt_entries import entry_of
from splitbrain.results.hunt_page import Campaign, ListedFinding, hunt_page
from splitbrain.results.hunts import NOT_REACHED, Cause, Finding
from splitbrain.results.report import ReportData, build_report
from splitbrain.results.report.prose import with_code
from splitbrain.results.report.verdict_rows import opening_of, rows_of
from splitbrain.results.sweep_page import write_sweep_page
from splitbrain.results.sweep_page.table import table_of
from splitbrain.results.sweeps import Lead, StateRow, SweepRecord
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out

from .browser import Visit
from .sweeps import attempt, swept, write_failed_sweep

HEIGHT = 768


@pytest.mark.parametrize(
    ("text", "html"),
    [
        ("`<img>` in <b>", "<code>&lt;img&gt;</code> in &lt;b&gt;"),
        ('read "a `b` --c"', "read &#34;a `b` --c&#34;"),
        ("a lone ` and 3/4, and/or x--y", "a lone ` and 3/4, and/or x--y"),
        ("`a\u202e`", "<code>a⟨U+202E⟩</code>"),
        ("see store/a/1.", "see <code>store/a/1</code>."),
        ("(try --time-limit 240)", "(try <code>--time-limit 240</code>)"),
        ("--option=<i>", "<code>--option=&lt;i&gt;</code>"),
    ],
)
def test_code_is_marked_and_all_text_is_escaped(text: str, html: str) -> None:
    assert with_code(text) == html


def test_long_evidence_is_folded_but_its_cause_and_all_limits_are_shown() -> None:
    entries = [
        *(Entry(f"{n}.000 s", f"event {n}") for n in range(30)),
        Entry(Label.CAUSE, "a kill"),
        Entry(Label.TESTED, "3 operations"),
        *(Entry(Label.UNTESTED, f"limit {n}") for n in range(30)),
        Entry(Label.WARNING, "too slow"),
        Entry(Label.NEXT, "to repeat it: splitbrain run --name 'a: pytest'"),
        Entry("", "  if n == 1:  # code"),
    ]
    opening = opening_of(rows_of(lay_out(entries, Form.FULL)), 3)
    assert [row.text for row in opening.evidence] == ["event 0", "event 1", "a kill"]
    assert (len(opening.folded), len(opening.scope)) == (28, 31)
    warning, step, code = opening.steps
    assert (warning.text, warning.command) == ("too slow", "")
    assert (step.purpose, step.command) == ("to repeat it", "splitbrain run --name 'a: pytest'")
    assert (code.text, code.is_code) == ("  if n == 1:  # code", True)


def campaign(findings: int = 0, *, is_known: bool = False, **fields: Any) -> Campaign:
    listed = []
    for number in range(findings):
        finding = Finding(
            id=f"bug-{number}",
            cause=Cause("lost-write", "linearizable", "register"),
            spec=TestSpec(workload="register"),
            kinds=("lost-write",),
            sentence="INVALID: lost write in `orders`",
            directory=f"store/hunt/runs/{number}",
        )
        entry = entry_of(finding, Path("store/hunt"), is_known=is_known)
        listed.append(ListedFinding(finding, entry, ""))
    defaults = {
        "runs": 9, "simulated_s": 9, "processor_s": 9, "undecided": {}, "undecided_commands": {},
        "findings": listed, "has_violation": bool(findings) and not is_known, "gone": (),
        "places": (), "commands": {},
    }  # fmt: skip
    return Campaign(**(defaults | fields))


def test_hunt_page_is_valid_only_without_new_findings_and_doubts() -> None:
    def verdict(shown: Campaign) -> str:
        return re.findall('class="word">([A-Z]+)<', hunt_page(shown))[0]

    assert verdict(campaign()) == verdict(campaign(1, is_known=True)) == "VALID"
    assert verdict(campaign(1)) == "INVALID"
    assert verdict(campaign(1, has_violation=False)) == "UNKNOWN"
    assert verdict(campaign(doubt="a client crashed")) == "UNKNOWN"


def test_hunt_page_counts_what_its_tables_list() -> None:
    left_out = {
        "workloads": {"set": NOT_REACHED, "bank": NOT_REACHED, "queue": "no queues"},
        "faults": {"clock": NOT_REACHED},
    }
    top, _, lists = hunt_page(campaign(left_out=left_out)).partition('id="left-out"')
    assert "2 workloads and 1 kind of fault, which the latest hunt did not reach" in top
    assert "1 workload, which the latest hunt could not use" in top
    assert re.findall(r"<td>([a-z, ]+) <small>\((\d)\)", lists) == [
        ("set, bank", "2"),
        ("queue", "1"),
        ("clock", "1"),
    ]


def test_sweep_page_accounts_for_every_attempt_and_counts_calls_as_the_verdict_does() -> None:
    record = SweepRecord(
        name="test",
        faults=("kill",),
        calls=(
            swept("A"),
            swept("B", is_idle=True),
            swept("C", is_startup=True),
            swept("D", skipped="that repeat", count=20),
            swept("E", skipped="that repeat", count=3, is_idle=True),
        ),
        attempts=(
            attempt(1, "passed", purpose="recording"),
            attempt(2, "missed", ("kill", 0)),
            attempt(3, "passed", ("kill", 0), purpose="retry"),
            attempt(4, "passed", ("kill", 1)),
            attempt(5, "passed", order="AB"),
        ),
        remaining=(attempt(0, None, ("kill", 2)),),
    )
    table = table_of(record)
    assert table.attempts == (
        "5 attempts: 1 without faults, 2 with faults, 1 with another order of the race "
        "and 1 repetition"
    )
    assert [part.heading for part in table.parts] == [
        "2 calls at which every attempt that ran has passed",
        "1 call whose attempts did not run",
        "23 calls that repeat",
    ]


def test_run_page_distinguishes_untriggered_ineffective_and_effective_faults(
    recorded: Callable[[str], ReportData],
) -> None:
    data = recorded("valid")
    history = list(data.history)
    starts = [op for op in history if op.f.startswith("start-") and "proof" in (op.value or {})]
    for op, proof in zip(starts, [{"masked": NO_TRIGGER}, {"effective": False}], strict=False):
        history[op.index] = msgspec.structs.replace(op, value={**op.value, "proof": [proof]})
    html = build_report(msgspec.structs.replace(data, history=history))
    injected = len(starts) - 1
    assert f"Faults <small>{injected}</small>" in html
    assert f"<dt>faults injected</dt><dd>{injected}</dd>" in html
    assert f">{injected} faults injected: " in html
    assert f"The verdict counts {injected - 1} of these {injected} faults." in html


def write_sweep_with_leads(directory: Path) -> Path:
    lead = Lead(
        harm="duplicate",
        subject="bank",
        text="bank executed `POST /charges` 2 times instead of 1",
        cause="after a lost reply at worker -> bank POST /charges",
        rows=(StateRow(subject="charges", before="0", actual="2", expected="1"),),
        repeat_command="splitbrain sweep --attempt 'lost-reply at p0'",
        check="n=`count`\n[ $n = 1 ]",
        check_usage="add --check 'sh check.sh'",
    )
    entries = [
        *[Entry(Label.LEAD, lead.text)] * 5,
        Entry(Label.TESTED, "2 faults"),
        *[Entry(Label.UNTESTED, "a limit")] * 30,
        Entry(Label.WARNING, "the check noticed nothing"),
        Entry(Label.NEXT, f"to repeat lead 1: {lead.repeat_command}"),
    ]
    details = tuple(lay_out(entries, Form.FULL))
    fields = {"verdict": "valid", "failure": None, "repeat_command": "", "details": details}
    return write_sweep_page(write_failed_sweep(directory, leads=(lead,) * 5, **fields))


@pytest.mark.browser
@pytest.mark.parametrize("kind", ["run", "hunt", "sweep"])
def test_first_screen_has_the_evidence_a_command_and_what_was_tested(
    kind: str, tmp_path: Path, chromium: Any, recorded: Callable[[str], ReportData]
) -> None:
    path = tmp_path / "page.html"
    if kind == "run":
        data = recorded("lost-write")
        facts = {**data.facts, "command": "splitbrain run register"}
        path.write_text(build_report(msgspec.structs.replace(data, facts=facts)))
    elif kind == "hunt":
        path.write_text(hunt_page(campaign(30)))
    else:
        path = write_sweep_with_leads(tmp_path)
    page = chromium.new_page(viewport={"width": 1366, "height": HEIGHT})
    assert Visit(page, path.as_uri()).errors == []
    selectors = ("h1", ".evidence, .findings, .state", ".command code", ".scope dd")
    boxes = [page.locator(selector).first.bounding_box() for selector in selectors]
    bottoms = [box["y"] + box["height"] for box in boxes]
    assert bottoms == sorted(bottoms)
    assert bottoms[-1] <= HEIGHT
    assert page.inner_text(".scope dt") == "tested"
    text = page.inner_text("main")
    assert "`" not in text.replace("n=`count`", "")
    if kind == "sweep":
        assert "n=`count`" in text, "a starter check is shown as it is"
        assert "the check noticed nothing" in page.inner_text(".banner")
    page.set_viewport_size({"width": 380, "height": HEIGHT})
    assert page.evaluate("document.documentElement.scrollWidth") == 380
