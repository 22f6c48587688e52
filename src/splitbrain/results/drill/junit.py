"""``junit.xml``: the results of a drill in the format that CI servers read.

Each scenario is a ``testsuite``, and each of its runs is a ``testcase``:

    <testsuites name="nightly" tests="2" failures="1" errors="0" skipped="0" time="9.710">
      <testsuite name="registers/sim" tests="2" failures="1" ...>
        <properties><property name="substrate" value="sim"/>...</properties>
        <testcase classname="nightly.registers/sim" name="seed 1" time="4.810">...</testcase>
        <testcase classname="nightly.registers/sim" name="seed 2" time="4.900">
          <failure message="expected valid, got INVALID: stale read ..." type="stale-read">...

GitLab and Jenkins identify a test by its class and name. With this structure, a failing seed is
reported as new on the first night and as still failing on the next, and the seeds of a scenario are
grouped. One test per scenario would hide which seeds failed, and a single suite would be useless on
servers that show only totals per suite.

A test case that did not pass has one of these elements. Its ``message`` has the first line of the
verdict, and its body has the whole text.

- ``failure``: the verdict was unexpected, a limit was not met, or the run was undecided (``type``
  is then the reason). With ``--unknown warn``, undecided runs are skipped instead, unless they were
  interrupted.
- ``error``: the test could not be run or checked (exit code 2 or 4).
- ``skipped``: the run was skipped or has not started. Scenarios of other shards are omitted
  entirely, because a server that merges the files of all shards would report them as skipped.
"""

from __future__ import annotations

import math
import re
import xml.etree.ElementTree as ET
from collections import Counter
from collections.abc import Iterable, Sequence

from splitbrain.results.drill.cases import Case, cases_of, is_in_shard, report_of
from splitbrain.results.drill.record import DrillRecord, ScenarioRecord
from splitbrain.results.junit import (
    count_attributes,
    document,
    outcome_counts,
    properties,
    result_element,
)
from splitbrain.results.text import visible

_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?", re.ASCII)


def junit(record: DrillRecord) -> bytes:
    """Return the contents of the file for the runs so far."""
    suites = [
        (scenario, cases_of(scenario)) for scenario in record.scenarios if is_in_shard(scenario)
    ]
    root = ET.Element("testsuites", {"name": visible(record.name)})
    totals: Counter[str] = Counter()
    for scenario, cases in suites:
        counts = outcome_counts(_outcome(case, record) for case in cases)
        totals.update(counts)
        root.append(_suite(record, scenario, cases, counts))
    seconds = sum(_duration_s(cases) for _, cases in suites)
    root.attrib.update(count_attributes(totals, seconds))
    return document(root)


def _suite(
    record: DrillRecord,
    scenario: ScenarioRecord,
    cases: Sequence[Case],
    counts: Counter[str],
) -> ET.Element:
    suite = ET.Element("testsuite", {"name": visible(scenario.name)})
    suite.attrib.update(count_attributes(counts, _duration_s(cases)))
    if _TIMESTAMP.fullmatch(record.started):
        suite.set("timestamp", record.started)
    facts = {
        "workload": scenario.workload,
        "system": scenario.system,
        "substrate": scenario.substrate,
        "nemesis": ",".join(scenario.nemesis) or "none",
        "bugs": ",".join(scenario.bugs),
        "expect": scenario.expect,
        "status": scenario.status,
        "file": f"{record.file}:{scenario.line}" if scenario.line else record.file,
        "shard": record.shard,
    }
    suite.append(properties({name: value for name, value in facts.items() if value}))
    for case in cases:
        suite.append(_case(record, scenario, case))
    return suite


def _case(record: DrillRecord, scenario: ScenarioRecord, case: Case) -> ET.Element:
    element = ET.Element(
        "testcase",
        {
            "classname": visible(f"{record.name}.{scenario.name}"),
            "name": visible(case.name),
            "time": f"{_duration_s([case]):.3f}",
        },
    )
    if case.run is not None:
        element.append(properties({"seed": str(case.run.seed)}))
    outcome = _outcome(case, record)
    if outcome:
        kind = case.kind if outcome != "skipped" or case.status == "unknown" else ""
        element.append(result_element(outcome, case.message, kind, case.details))
    if case.run is not None:
        ET.SubElement(element, "system-out").text = visible(_output_text(record, case))
    return element


def _outcome(case: Case, record: DrillRecord) -> str:
    """Return the name of the result element, or an empty string if the case passed."""
    if case.status == "unknown":
        cut_short = case.run is not None and case.run.reason == "unfinished"
        return "failure" if record.unknown_fails or cut_short else "skipped"
    return {"failed": "failure", "error": "error", "skipped": "skipped"}.get(case.status, "")


def _output_text(record: DrillRecord, case: Case) -> str:
    """Return the ``system-out`` text, for readers who only see the CI server's page."""
    run = case.run
    assert run is not None
    report = report_of(record, run)
    lines = [run.sentence, *run.details, *run.missed]
    lines += [f"{name}: {value:g}" for name, value in run.figures.items()]
    if run.repeated:
        lines.append("this seed failed in an earlier drill, so it ran first")
    if run.again:
        lines.append(f"again:  {run.again}")
    if report:
        lines.append(f"report: {run.directory}/report.html")
    elif run.directory:
        lines.append(f"run:    {run.directory}")
    return "\n".join(lines)


def _duration_s(cases: Iterable[Case]) -> float:
    """Return the total wall-clock time in seconds, ignoring invalid values."""
    times = [case.run.seconds for case in cases if case.run is not None]
    return sum(time for time in times if math.isfinite(time) and time > 0)
