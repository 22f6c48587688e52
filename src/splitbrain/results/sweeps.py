"""The record of a sweep, which repeats a test with a fault at each call.

store/sweep/<time>/
    sweep.json     a ``SweepRecord``, rewritten while the sweep runs
    report.html    the verdict, the failing attempt and the table of calls against faults
    logs/          one log per node, for all attempts
    copies/<n>/    the logs of a parallel copy of the application
    runs/<n>/      attempt n, as a run directory
    controls/<n>/  the same for an attempt that tests the check, or races an action with itself
    check*         the starter checks of the leads: check.sh, check_2.sh, or check_state.py for pytest
    progress-*     for a sweep of existing tests, the state from which another one can continue
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final, Literal, get_args

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.masking import add_public_names, mask
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.provenance import Build
from splitbrain.results.runs import write_bytes
from splitbrain.results.suite_sweeps import SiteFinding, SweptSite
from splitbrain.results.text import one_line_command
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out

SWEEP_FILE: Final = "sweep.json"

Purpose = Literal["recording", "sweep", "retry", "confirmation"]
AttemptResult = Literal["passed", "failed", "missed", "error"]
Depth = Literal["writes", "calls", "full"]
DEPTHS: Final[tuple[Depth, ...]] = ("writes", "calls", "full")
"""Each depth includes the attempts of the previous one."""
Harm = Literal["down", "lost", "duplicate", "partial", "wrong", "leftover"]
HARMS: Final[tuple[Harm, ...]] = get_args(Harm)
"""The kinds of leads, the most harmful one first."""
ControlResult = Literal["noticed", "missed", "no trace", "inconclusive"]
_RunPath = Annotated[str, msgspec.Meta(pattern=r"^((runs|controls)/[0-9]+)?$")]


class SweptCall(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A call that the test causes.

    Attributes:
        caller: a service, or ``client`` for the test itself.
        callee: the service that receives the call.
        shape: the call's signature, which is the request without its values.
        outcome: the class of the reply: ``data``, ``empty`` or ``error``, or "" if there was none.
        occurrence: 1 for the first call with this caller, callee, signature and outcome, and so on.
        protocol: ``tls`` and ``bytes`` stand for exchanges that could not be parsed.
        writes: whether the call seems to have a lasting effect.
        is_idle: whether the caller also makes it without the test, as a poll or a heartbeat.
        is_recovery: whether it occurs only after a fault.
        is_startup: whether a program causes it while it starts, before the test.
        skipped: why it gets no faults, if it gets none.
        count: how many such calls a skipped row stands for, in the attempt that had the most.
        statement: the whole SQL without its values, if the signature abbreviates it.
    """

    caller: str
    callee: str
    shape: str
    outcome: str
    occurrence: int
    protocol: str
    writes: bool = False
    is_idle: bool = False
    is_recovery: bool = False
    is_startup: bool = False
    skipped: str = ""
    count: int = 1
    statement: str = ""


class PlannedFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault at one call.

    Attributes:
        fault: the name of the fault.
        at: the trigger point, such as ``after-request(web->db COMMIT[INSERT orders] => data)#1``.
        calls: the positions in ``SweepRecord.calls`` of the calls that it stands for.
    """

    fault: str
    at: str
    calls: tuple[int, ...] = ()


class AttemptRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One execution of the test.

    Attributes:
        number: the name of its directory in ``runs``, or 0 if it has not run.
        purpose: a ``recording`` has no faults. A ``retry`` follows a miss, an error or a parallel
            attempt that has failed. A ``confirmation`` follows any other failure.
        depth: the shallowest depth that includes it, or "" for a recording and in older sweeps.
        is_parallel: whether it ran beside other attempts. It then counts only if it has passed.
        faults: its faults, in order.
        order: for a race, the request that continues at each of the first choices, such as ``ABB``.
        control: how it repeats an action, such as ``double action 1``, or "".
        result: ``missed`` means that a fault's call did not occur, or that the order was impossible.
            ``error`` means that the test raised something other than a failed assertion.
        text: what went wrong, unless the attempt passed.
        seconds: its duration, including the start of the application.
    """

    number: int = 0
    purpose: Purpose
    depth: Depth | Literal[""] = ""
    is_parallel: bool = False
    faults: tuple[PlannedFault, ...] = ()
    order: str = ""
    control: str = ""
    result: AttemptResult | None = None
    text: str = ""
    seconds: float = 0.0


class ControlRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Damage that was caused on purpose, to test the check.

    Attributes:
        damage: such as ``a skipped action``.
        result: whether the check has ``noticed`` or ``missed`` it. Damage that left ``no trace``
            does not count, and neither does an ``inconclusive`` attempt, such as one with an error.
        trace: its most harmful effect on the state, if one was seen.
        run: the attempt's directory, relative to the sweep's.
    """

    damage: str
    result: ControlResult
    trace: str = ""
    run: _RunPath = ""


class StateRow(msgspec.Struct, frozen=True, kw_only=True):
    """A field or a number of rows in a lead. A private value is replaced, as by ``<12 characters>``.

    Attributes:
        subject: such as ``db:carts.status where id=1``.
        before: its value before the action, or ``-`` if it did not exist.
        actual: its value after the lead's attempt.
        expected: its value after the same attempt without faults, or after two actions in a row.
    """

    subject: str
    before: str
    actual: str
    expected: str


class Lead(msgspec.Struct, frozen=True, kw_only=True):
    """A state that the test has accepted, although no attempt without faults leaves it.

    Attributes:
        harm: the kind of its worst difference, or ``down`` for a program that cannot start.
        subject: the table or column with that difference, as a pattern for ``dismiss``. For
            ``down``, it is the service.
        text: describes that difference.
        cause: the faults or the race of its simplest attempt.
        others: the further differences of that attempt.
        attempts: how many different attempts have had such a difference as their worst.
        run: the directory of the simplest one, relative to the sweep's.
        repeat_command: the command that repeats it.
        stages: for a ``partial`` effect, the other ones, of which more is missing.
        rows: the state beside the expected one.
        is_repeated: false if the time ran out before a repetition, or its call did not recur.
        baseline: for a double submission, the directory of an attempt with two in a row.
        check: the text of a starter check, which has passed without faults and failed here.
        check_usage: how to add that to the test, or else why none could be derived.
    """

    harm: Harm
    subject: str
    text: str
    cause: str
    others: tuple[str, ...] = ()
    attempts: int = 1
    run: _RunPath = ""
    repeat_command: str = ""
    stages: tuple[Lead, ...] = ()
    rows: tuple[StateRow, ...] = ()
    is_repeated: bool = True
    baseline: _RunPath = ""
    check: str = ""
    check_usage: str = ""

    @property
    def headings(self) -> tuple[str, str, str]:
        """Those of the columns of ``rows``."""
        return "before", "now", "if complete" if self.harm == "partial" else "should be"


def blind_check_warning(controls: Sequence[ControlRecord]) -> str:
    """Return the warning for a check that has missed some damage and noticed none, or else ""."""
    results = {control.result for control in controls}
    if "missed" not in results or "noticed" in results:
        return ""
    return (
        "the check noticed none of the damage that was done to test it, so a pass shows little"
    )


class SweepRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of sweep.json.

    Attributes:
        name: the ID of the pytest test, the command of ``--act``, or the project of existing tests.
        verdict: None while the sweep is running, or if it was killed.
        reason: for an unknown verdict, a fixed name such as ``budget``.
        sentence: the first line of the verdict.
        details: the remaining lines, in their full form.
        services: the names of the services.
        faults: the faults that the sweep injects, which are the columns of its table.
        depth: which attempts the sweep makes.
        jobs: the most attempts that ran at once.
        estimate: the lines with the projected cost, as printed after the recordings.
        calls: the rows of that table.
        attempts: the attempts that have run, in order.
        remaining: the attempts that were planned, but have not run, including those beyond ``depth``.
        controls: what the check has noticed, if it was tested. ``attempts`` omits these attempts.
        leads: the states that differ from the legitimate ones, the most harmful one first.
        sites: for a sweep of existing tests, the call sites. It has no ``calls`` or ``attempts``.
        findings: the failures at those sites.
        counts: the numbers of its tests, call sites and faults that the verdict states.
        doubt: why its verdict would be unknown if it had no new findings, or "".
        is_repetition: whether a repeat command has limited it to one fault at one site.
        failure: the number of the attempt that the verdict describes, if any.
        repeat_command: the command that repeats only that attempt.
        command: that command without the flags that select an attempt. Older sweeps have none.
        working_directory: where both commands run. Older sweeps have none.
        seconds: the duration of the sweep.
        format: the version of this file's layout.
        recorded_by: the version of splitbrain that ran the sweep; null or absent before 0.2.0.
    """

    name: str
    verdict: Verdict | None = None
    reason: str | None = None
    sentence: str = ""
    details: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    depth: Depth = "full"
    jobs: int = 1
    estimate: tuple[str, ...] = ()
    calls: tuple[SweptCall, ...] = ()
    attempts: tuple[AttemptRecord, ...] = ()
    remaining: tuple[AttemptRecord, ...] = ()
    controls: tuple[ControlRecord, ...] = ()
    leads: tuple[Lead, ...] = ()
    sites: tuple[SweptSite, ...] = ()
    findings: tuple[SiteFinding, ...] = ()
    counts: dict[str, int] = {}
    doubt: str = ""
    is_repetition: bool = False
    failure: int | None = None
    repeat_command: str = ""
    command: str = ""
    working_directory: str = ""
    seconds: float = 0.0
    format: int = 1
    recorded_by: Build | None = None


def attempt_directory(sweep: Path, number: int) -> Path:
    return sweep / "runs" / str(number)


def write_sweep(directory: Path, record: SweepRecord) -> None:
    add_public_names(record.working_directory, *record.services, *record.faults)
    write_bytes(directory / SWEEP_FILE, encode_json(record) + b"\n")


def repeat_step(record: SweepRecord) -> Entry:
    """Return the line with the command for the attempt that the verdict describes, if there is one."""
    command = one_line_command(record.repeat_command)
    return Entry(Label.NEXT, f"to repeat this attempt: {command}" if command else "")


def sweep_text(
    record: SweepRecord, directory: Path | None, brief_lines: Sequence[str] | None = None
) -> str:
    """Return the verdict as it is printed, with the command and the paths that follow it.

    It has the full form, unless ``brief_lines`` replace the record's details.
    """
    entries = [repeat_step(record)]
    if directory is not None:
        entries.append(Entry(Label.REPORT, str(directory / "report.html")))
        if record.failure is not None:
            run = attempt_directory(directory, record.failure)
            entries.append(Entry("", f"the attempt's files are in {run}", Form.FULL))
    if brief_lines is None:
        lines = [*record.details, *lay_out(entries, Form.FULL)]
    else:
        lines = [*brief_lines, *lay_out(entries, Form.BRIEF)]
    return mask("\n".join([record.sentence, *lines]))
