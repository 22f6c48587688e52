"""The results of a sweep as JUnit XML.

The test case ``verdict`` fails unless the sweep is valid or a dry run, and is the only one that can
fail. Each planned fault or order is a further case, which is skipped unless it has passed. Those
beyond the sweep's depth share one skipped case for each depth. So does each warning.
"""

from __future__ import annotations

import xml.etree.ElementTree as ET
from collections import Counter
from contextlib import suppress
from pathlib import Path

from splitbrain.checkers.runs.attempts import FAILED_CHECK
from splitbrain.checkers.verdict import VALID
from splitbrain.results.junit import count_attributes, document, outcome_counts, result_element
from splitbrain.results.runs import write_bytes
from splitbrain.results.stored_sweeps import BEYOND, steps_of, trials_of
from splitbrain.results.sweep_summary import warnings_of
from splitbrain.results.sweeps import SweepRecord, sweep_text
from splitbrain.results.text import plural, visible


def write_junit(path: Path, record: SweepRecord, directory: Path) -> None:
    """Write the file for the sweep in ``directory``, and create its parent directories."""
    name = visible(record.name)
    root = ET.Element("testsuites", {"name": "sweep"})
    suite = ET.SubElement(root, "testsuite", {"name": name})
    report = {
        "name": "splitbrain_report",
        "value": visible(str(directory.absolute() / "report.html")),
    }
    ET.SubElement(ET.SubElement(suite, "properties"), "property", report)
    outcomes = []

    def add_case(title: str, seconds: float, result: ET.Element | None) -> ET.Element:
        attributes = {"classname": name, "name": visible(title), "time": f"{seconds:.3f}"}
        case = ET.SubElement(suite, "testcase", attributes)
        if result is None:
            outcomes.append("")
        else:
            case.append(result)
            outcomes.append(result.tag)
        return case

    text = sweep_text(record, directory)
    failure = result_element(
        "failure", record.sentence, record.reason or FAILED_CHECK, text.splitlines()[1:]
    )
    if record.reason == "dry-run":
        failure = result_element("skipped", record.sentence)
    verdict = add_case("verdict", 0, None if record.verdict == VALID else failure)
    ET.SubElement(verdict, "system-out").text = visible(text)
    for warning in warnings_of(record):
        add_case(warning, 0, result_element("skipped", warning))
    trials = trials_of(record)
    for trial in trials:
        decisive = trial.decisive
        status = trial.status
        if (decisive.faults or decisive.order) and not trial.is_beyond:
            reason = f"{status}: {decisive.text}" if decisive.text else status
            add_case(
                ", then ".join(steps_of(decisive)),
                sum(attempt.seconds for attempt in trial.attempts),
                None if status == "passed" else result_element("skipped", reason),
            )
    for site in record.sites:
        for fault, result in site.results.items():
            if result != BEYOND:
                title = f"{fault} at {site.place}, {site.call} {site.variant}".rstrip()
                is_correct = result in ("passed", "reported")
                add_case(title, 0, None if is_correct else result_element("skipped", result))
    for depth, count in Counter(trial.depth for trial in trials if trial.is_beyond).items():
        reason = f"{plural(count, 'attempt')} beyond the sweep's depth, {record.depth}"
        add_case(f"depth {depth}", 0, result_element("skipped", reason))
    for element in (root, suite):
        element.attrib.update(count_attributes(outcome_counts(outcomes), record.seconds))
    with suppress(OSError):  # writing the file then fails with a clear message
        path.parent.mkdir(parents=True, exist_ok=True)
    write_bytes(path, document(root))
