"""The stored result of a sweep of a project's existing tests."""

from __future__ import annotations

import xml.etree.ElementTree as ET
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import msgspec

from splitbrain.checkers.verdict import VALID
from splitbrain.env.nesting import decode_record
from splitbrain.errors import MalformedFile
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.junit import count_attributes, document, outcome_counts, result_element
from splitbrain.results.runs import write_bytes

SUITES: Final = "suite"
"""The directory in the results directory that has these sweeps."""
SUITE_FILE: Final = "suite.json"
SYSTEM: Final = "tests"
"""That of their known findings."""


class SiteFailure(msgspec.Struct, frozen=True, kw_only=True):
    """A test that has gone wrong in every repetition of a fault.

    Attributes:
        call: the server and the signature of the call that got the fault.
        kind: that signature without Redis's keys.
        is_repeated: whether the same request was then sent again.
        is_repeated_by_driver: whether that happened without any error for the project's code.
        is_logged: whether the code logged the driver's error, as a warning or worse.
        route: the project's lines that led to the call, from the innermost.
        callers: the function and the text of each of those lines.
        harm: ``state`` means that the test has passed, but has left other data than usual.
        text: one line about the harm. ``details`` has pytest's report, or the further differences.
    """

    path: str
    line: int
    function: str
    source: str
    fault: str
    call: str
    kind: str
    is_repeated: bool
    is_repeated_by_driver: bool
    is_logged: bool
    route: tuple[str, ...]
    callers: tuple[str, ...] = ()
    test: str
    harm: Literal["failed", "hung", "state"]
    text: str
    details: str
    command: str

    @property
    def place(self) -> str:
        return f"{self.path}:{self.line}"

    @property
    def symptom(self) -> str:
        """It omits the numbers of lines, which change with every edit above them."""
        site = f"{self.fault} of {self.kind} at {self.path}, {self.function}: {self.source}"
        return ", from ".join([site, *self.callers])


class SiteFinding(msgspec.Struct, frozen=True, kw_only=True):
    """All failures at one line of the project, or all that the retries of one driver cause."""

    id: str
    failures: tuple[SiteFailure, ...]
    is_known: bool = False

    @property
    def places(self) -> list[str]:
        return list(dict.fromkeys(failure.place for failure in self.failures))

    def as_known(self, reason: str = "") -> KnownFinding:
        symptoms = tuple(sorted({failure.symptom for failure in self.failures}))
        return KnownFinding(id=self.id, system=SYSTEM, symptoms=symptoms, reason=reason)


class SuiteRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of ``SUITE_FILE``.

    Attributes:
        details: the lines of the full verdict.
        counts: the numbers of tests, call sites and faults that the verdict states.
    """

    verdict: str
    sentence: str
    details: tuple[str, ...]
    findings: tuple[SiteFinding, ...]
    counts: dict[str, int]


def write_suite(directory: Path, record: SuiteRecord) -> None:
    write_bytes(directory / SUITE_FILE, msgspec.json.format(encode_json(record)))


def write_suite_junit(path: Path, record: SuiteRecord, seconds: float) -> None:
    """The only test case is ``verdict``, which fails unless the sweep is valid."""
    counts = outcome_counts(["" if record.verdict == VALID else "failure"])
    attributes = {"name": "sweep", **count_attributes(counts, seconds)}
    root = ET.Element("testsuites", attributes)
    suite = ET.SubElement(root, "testsuite", attributes)
    case = ET.SubElement(suite, "testcase", {"classname": "sweep", "name": "verdict"})
    if record.verdict != VALID:
        case.append(result_element("failure", record.sentence, record.verdict, record.details))
    with suppress(OSError):  # writing the file then fails with a clear message
        path.parent.mkdir(parents=True, exist_ok=True)
    write_bytes(path, document(root))


def suite_finding(finding_id: str, store: Path) -> SiteFinding | None:
    """Return a finding from the latest sweep that has it."""
    for path in sorted((store / SUITES).glob(f"*/{SUITE_FILE}"), reverse=True):
        try:
            record = decode_record(path.read_bytes(), SuiteRecord)
        except (OSError, msgspec.DecodeError) as error:
            raise MalformedFile(path, None, str(error)) from error
        for finding in record.findings:
            if finding.id == finding_id:
                return finding
    return None
