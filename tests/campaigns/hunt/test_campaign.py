"""Findings and coverage on the hunt page and in ``list coverage-points``."""

from __future__ import annotations

import json
import re

import msgspec
import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals, Tally
from splitbrain.campaigns.hunt.tracking.records import Records, write_page
from splitbrain.cluster.coverage import COVERAGE_POINTS
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.hunts import Cause, Finding
from splitbrain.runner import catalog as catalogs

CONFIGURATION = TestSpec(workload="register", substrate="sim", seed=4711)
MISSED = ["raft-candidate-again", "pd-change-skipped"]
COVERAGE_TALLIES = {
    **{
        name: Tally(runs=9)
        for name, point in COVERAGE_POINTS.items()
        if name not in MISSED and not point.prevented
    },
    "raft-voted": Tally(runs=1, configurations=(CONFIGURATION,)),
}


def page_of(directory, knowledge):
    records = Records(directory)
    write_page(records, records.add(knowledge), catalogs.builtin(), Catalogs())
    return records.page.read_text()


def names_in(page, table):
    part = page.partition(f'id="{table}"')[2].partition("</table>")[0]
    return re.findall(r"<td><code>([^<]+)</code>", part)


def test_list_and_page_show_unreached_coverage_points(tmp_path, invoke):
    assert (
        json.loads(invoke("list", "coverage-points", "--json").output)["never_reached"] is None
    )
    assert "never reached" not in invoke("list", "coverage-points").output

    page = page_of(tmp_path / "store" / "hunt", HuntTotals(runs=9, places=COVERAGE_TALLIES))
    assert names_in(page, "never-reached") == MISSED
    assert names_in(page, "prevented") == [
        n for n, point in COVERAGE_POINTS.items() if point.prevented
    ]
    assert names_in(page, "reached")[0] == "raft-voted"
    assert "--seed 4711" in page

    listed = json.loads(invoke("list", "coverage-points", "--json").output)
    assert listed["never_reached"] == MISSED
    runs = {point["name"]: point["runs"] for point in listed["coverage-points"]}
    assert (runs["raft-voted"], runs["raft-candidate"], runs[MISSED[0]]) == (1, 9, 0)
    lines = invoke("list", "coverage-points", "--directory", "store/hunt").output.splitlines()
    assert [line.split()[0] for line in lines[:-1] if " never reached " in line] == MISSED
    assert (
        lines[-1] == f"coverage points never reached in the 9 runs recorded in store/hunt: "
        f"{', '.join(MISSED)}"
    )


@pytest.mark.parametrize(
    ("kind", "content", "message"),
    [
        ("coverage-points", None, "it has no hunt.json"),
        ("coverage-points", "[]", "not a valid hunt record"),
        ("bugs", None, "applies only to 'list coverage-points'"),
    ],
)
def test_unlistable_directory_is_rejected(kind, content, message, tmp_path, invoke):
    if content is not None:
        (tmp_path / "hunt.json").write_text(content)
    result = invoke("list", kind, "--directory", tmp_path)
    assert (result.exit_code, message in result.output) == (2, True), result.output


def test_findings_link_to_their_reports_after_the_directory_has_moved(tmp_path):
    run = tmp_path / "runs" / "my register" / "1"
    run.mkdir(parents=True)
    (run / "report.html").touch()
    failing = Finding(
        cause=Cause("stale-read", "linearizable", "register"),
        spec=CONFIGURATION,
        sentence="INVALID: a read of <script>",
        directory="/ci/runs/7/store/hunt/runs/my register/1",
    )
    gone = msgspec.structs.replace(
        failing,
        cause=Cause("lost-write", "set", "set"),
        directory="runs/pruned",
        gone="2026-01-02",
    )
    findings = {finding.key: finding for finding in (failing, gone)}
    page = page_of(tmp_path, HuntTotals(runs=5, findings=findings))
    assert "1 finding in 5 runs" in page
    assert re.findall(r'href="([^"]+)">Report', page) == ["runs/my%20register/1/report.html"]
    assert "minitikv-set-lost-write" in page.partition('id="gone"')[2]
    assert "of <script>" not in page
    assert 'id="places"' not in page, "real nodes report no coverage points"


def test_page_with_only_unknown_verdicts_is_not_shown_as_valid(tmp_path):
    page = page_of(tmp_path, HuntTotals(runs=2, undecided={"vacuous": Tally(runs=2)}))
    assert '<body class="unknown">' in page
    assert "Advice: fix the errors that clients report" in page
    assert '<body class="valid">' in page_of(tmp_path, HuntTotals(runs=1))


@pytest.mark.parametrize(
    ("kind", "checker", "tone"),
    [
        ("stale-read", "linearizable", "invalid"),
        ("no-progress", "earned", "unknown"),
        ("crash", "harness", "unknown"),
    ],
)
def test_only_a_violation_makes_the_page_invalid(kind, checker, tone, tmp_path):
    finding = Finding(cause=Cause(kind, checker, "register"), spec=CONFIGURATION)
    page = page_of(tmp_path, HuntTotals(runs=3, findings={finding.key: finding}))
    assert f'<body class="{tone}">' in page
    assert ">1 finding in 3 runs<" in page


def test_hunt_writes_its_page_but_does_not_overwrite_a_foreign_one(tmp_path, invoke):
    words = ("hunt", "register", "--minutes", "0.001", "--jobs", "1", "--directory", tmp_path)
    page = tmp_path / "index.html"
    result = invoke(*words)
    assert f"report     {page}" in result.output
    assert "Hunts: 0 findings" in page.read_text()

    page.write_text("mine")
    result = invoke(*words)
    assert "was not created by splitbrain" in result.output
    assert ("  report     " in result.output, page.read_text()) == (False, "mine")
