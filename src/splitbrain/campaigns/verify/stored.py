"""Verifies the finding of a stored run or sweep, and saves what the runs have shown."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.replay import stored_catalog
from splitbrain.campaigns.subjects import locate, merged_into, subject_of
from splitbrain.campaigns.verify.attempts import AttemptBuild
from splitbrain.campaigns.verify.changed_calls import after_sweep
from splitbrain.campaigns.verify.execution import Verification
from splitbrain.campaigns.verify.merged import combined
from splitbrain.campaigns.verify.runs import RunBuild
from splitbrain.campaigns.verify.sites import SiteBuild, located_finding
from splitbrain.campaigns.verify.trials import Build
from splitbrain.contracts.postmortem import POSTMORTEM
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, MalformedFile, PluginError, RequestError
from splitbrain.masking import masked_command
from splitbrain.results.findings.confidence import Counts, chance_of_passes
from splitbrain.results.findings.decision import merged_passes
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.record import (
    FindingRecord,
    linked_run,
    record_of,
    write_record,
)
from splitbrain.results.findings.verification import Reason, VerifyOutput, percent
from splitbrain.results.runs import is_run, point_latest, read_spec
from splitbrain.results.stored_sweeps import is_attempt, is_sweep
from splitbrain.results.text import plural
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.rerun import rerun_spec, stored_plugins
from splitbrain.runner.resolve import check_options
from splitbrain.runner.specify import options_of

_SIMULATED_RUNS, _SIMULATED_FAILURES = 20, 3
"""Other seeds measure the failure rate of a simulation, until either number is reached."""
_BUILD_OPTIONS: Final = frozenset({"binaries", "image"})
"""Any other option may change the test, and with it the failure rate."""
_REASONS: Final[dict[Reason, str]] = {
    "budget": "the time ran out",
    "undecided": "the runs neither pass nor show the finding",
    "old-build-passes": "the old build does not show the finding either",
    "error": "the test does not run",
    "interrupted": "the verification was interrupted",
    "older-simulator": "the test passes, but an older simulator recorded it",
    "changed-calls": "the application no longer makes the call that the fault struck",
}


class BrokenBuild(RequestError):
    """The request is well-formed, but a file of the tested build is missing or has an error."""


class BuildChoice(msgspec.Struct, frozen=True):
    """How a build differs from the run's: assignments of options, and files to load instead."""

    options: Sequence[str] = ()
    load: Sequence[str] = ()


class VerifyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of ``splitbrain verify``."""

    finding: str
    store: Path
    confidence: float
    seconds: float
    kind: str = ""
    new: BuildChoice = BuildChoice()
    old: BuildChoice | None = None
    runs_min: int = 0
    uses_shrunk: bool = True


class Display(Protocol):
    def note(self, text: str) -> None: ...

    def progress(self, text: str) -> None: ...


class _Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The test to repeat.

    Attributes:
        original_directory: the run from which this one was shrunk.
        original: the new build with the test of that run, if it still exists.
        same_tests: the builds whose failure rate is that of the stored test.
        has_older_simulator: whether the test may no longer fail with its bug.
    """

    directory: Path
    record: FindingRecord
    new: Build
    old: Build | None = None
    original_directory: Path | None = None
    original: Build | None = None
    same_tests: tuple[Build, ...]
    is_simulated: bool = False
    has_older_simulator: bool = False


def verify(request: VerifyRequest, display: Display) -> VerifyOutput:
    """Repeat the tests of a finding until there is an answer, or none is possible.

    Raises:
        RequestError: the request is malformed, or names no finding.
        BrokenBuild, CannotError: a build cannot run the test.
    """
    end_s = time.monotonic() + request.seconds
    if located := located_finding(request.finding, request.store):
        sweep, site = located
        return _verify_test(sweep, site.id, request, display)
    path, kind = locate(request.finding, request.store, request.kind)
    merged = [] if request.kind else merged_into(request.finding, request.store)
    outputs = [_verify_test(path, kind, request, display)]
    if not merged:
        return outputs[0]
    missing = []
    for finding in merged:
        if outputs[-1].verdict == "present" or outputs[-1].reason in ("interrupted", "error"):
            break
        path = Path(finding.directory)
        if not (finding.directory and is_run(path)):
            missing.append(finding)
            continue
        rest = replace(request, seconds=end_s - time.monotonic())
        outputs.append(_verify_test(path, finding.symptom, rest, display, is_merged=True))
    return combined(outputs, missing)


def _verify_test(
    path: Path, kind: str, request: VerifyRequest, display: Display, *, is_merged: bool = False
) -> VerifyOutput:
    began_s = time.monotonic()
    signals = Signals(own_process=True)

    def show_progress(_state: object = None) -> None:
        new = verification.new.counts(verification.identity)
        text = f"{new.failed} failed, {new.tried - new.failed} passed"
        if verification.old:
            text += f"; old build: {verification.old.counts(verification.identity)} failed"
        elif verification.answer == "unknown":
            text += f", {verification.passes_left} more must pass"
        is_present = verification.answer == "present"
        display.progress(f"present; measuring the rate: {text}" if is_present else text)

    def is_interrupted() -> bool:
        show_progress()
        return signals.count > 0

    if is_sweep(path) or is_attempt(path):
        plan = _sweep_plan(path, kind, request, display)
    else:
        plan = _run_plan(path, kind, request, display, signals, show_progress)
    display.note(f"looking for {', '.join(plan.record.identity.symptoms)} in {plan.directory}")
    passes = 0
    if is_merged and not plan.old:
        passes = merged_passes(plan.record.rate, is_simulated=plan.is_simulated)
    verification = Verification(
        plan.record.identity,
        plan.record.rate,
        plan.new,
        plan.old,
        confidence=request.confidence,
        original=plan.original,
        passes=passes,
        is_measured=partial(_is_measured, plan, request.runs_min),
    )
    with _keeping_latest(request.store), signals.campaign():
        reason = verification.run(request.seconds, is_interrupted)
        recorded = _save(plan, verification, display)
        output = _output(plan, verification, reason, recorded, time.monotonic() - began_s)
        if isinstance(plan.new, AttemptBuild) and plan.new.has_other_calls:
            output = replace(output, sweep_command=plan.new.record.command or None)
            if output.verdict == "gone" or reason in ("changed-calls", "undecided"):
                display.note("the application's calls have changed, so the whole sweep follows")
                display.progress("sweeping")
                return after_sweep(output, plan.new, began_s + request.seconds)
    if plan.has_older_simulator and not plan.old and verification.answer == "gone":
        summary = f"CANNOT TELL: {_REASONS['older-simulator']}"
        return replace(output, verdict="unknown", reason="older-simulator", summary=summary)
    if passes:
        limit = (
            f"{plan.directory} has no measured failure rate, so {passes} passes of it suffice"
        )
        return replace(output, limits=(limit,))
    return output


def _is_measured(plan: _Plan, runs_min: int, counts: Counts) -> bool:
    """The failure of a simulation's own seed gives no rate, so other seeds follow by default."""
    if runs_min or not plan.is_simulated or plan.record.rate.tried or plan.old:
        return counts.tried >= runs_min
    return counts.tried >= _SIMULATED_RUNS or counts.failed >= _SIMULATED_FAILURES


def _sweep_plan(path: Path, finding: str, request: VerifyRequest, display: Display) -> _Plan:
    """``finding`` is the ID of one in a sweep of existing tests, or ""."""
    if request.new != BuildChoice() or request.old or request.kind:
        raise RequestError(
            f"{path} belongs to a sweep, which has its own command, so --option, --load, --old, "
            "--old-load and --kind do not apply. Change the application in place"
        )
    build: SiteBuild | AttemptBuild
    if finding:
        build = SiteBuild(path, finding, request.store, request.seconds)
    else:
        build = AttemptBuild(path, request.store)
    directory = build.repetition.directory or Path.cwd()
    display.note(f"running in {directory}: {masked_command(build.repetition.command)}")
    record = record_of(build.directory, build.identity)
    if not record.rate.tried:
        record = replace(record, rate=build.rate)
    return _Plan(directory=build.directory, record=record, new=build, same_tests=(build,))


def _run_plan(
    path: Path,
    kind: str,
    request: VerifyRequest,
    display: Display,
    signals: Signals,
    progress: Callable[[object], None],
) -> _Plan:
    plugins = stored_plugins(path) if is_run(path) else ()
    with _loading():
        subject = subject_of(path, request.new.load or plugins, kind)
    for plugin in () if request.new.load else plugins:
        if Path(plugin).resolve().is_relative_to(path.resolve() / POSTMORTEM):
            display.note(
                f"using the copy that was packed with the run, {plugin}; --load selects yours"
            )
    path, record, original = _chosen_test(path, subject.record, request.uses_shrunk, display)
    stored = read_spec(path / "spec.json")
    same_tests = []

    def build_of(
        test: TestSpec, choice: BuildChoice, catalog: Catalog, prefix: str = ""
    ) -> Build:
        spec, notes = rerun_spec(test, catalog, choice.options)
        for note in notes if test is stored else ():
            display.note(f"{prefix}{note}")
        check_options(spec, catalog)
        try:
            build = RunBuild(spec, catalog, request.store, signals, progress)
        except RequestError as error:
            raise BrokenBuild(error.with_notes) from error
        if test is stored and _is_same_test(stored, spec, choice, catalog):
            same_tests.append(build)
        return build

    new, old = build_of(stored, request.new, subject.catalog), None
    if request.old is not None:
        with _loading():
            catalog = stored_catalog(path, request.old.load or plugins)
        old = build_of(stored, request.old, catalog, "in the old build, ")
    original_build = None
    if original and is_run(original):
        complete = read_spec(original / "spec.json")
        original_build = build_of(complete, request.new, subject.catalog)
    return _Plan(
        directory=path,
        record=record,
        new=new,
        old=old,
        original_directory=original,
        original=original_build,
        same_tests=tuple(same_tests),
        is_simulated=stored.is_simulated,
        has_older_simulator=subject.run.has_older_simulator,
    )


@contextmanager
def _loading() -> Iterator[None]:
    try:
        yield
    except (PluginError, MalformedFile) as error:
        is_code = Path(error.path).is_file() and Path(error.path).suffix in (".py", ".toml")
        if is_code:
            raise BrokenBuild(error.with_notes) from error
        raise


def _chosen_test(
    path: Path, record: FindingRecord, uses_shrunk: bool, display: Display
) -> tuple[Path, FindingRecord, Path | None]:
    """Return the run to repeat, its record, and the run from which it was shrunk, if any."""
    original, shrunk = linked_run(path, record.original), linked_run(path, record.shrunk)
    if original and not uses_shrunk:
        if not is_run(original):
            raise RequestError(
                f"{path} was shrunk from {original}, which no longer exists. Omit --original"
            )
        return original, record_of(original, record.identity), None
    if uses_shrunk and shrunk and is_run(shrunk):
        shrunk_record = record_of(shrunk, record.identity)
        if shrunk_record.rate.failed:
            display.note("repeating the shrunk test; --original repeats the complete one")
            return shrunk, shrunk_record, original or path
    return path, record, original


def _is_same_test(
    stored: TestSpec, spec: TestSpec, choice: BuildChoice, catalog: Catalog
) -> bool:
    names = catalog.stored_options(options_of(choice.options)).keys() - _BUILD_OPTIONS
    return all(spec.options[name] == stored.options.get(name) for name in names)


@contextmanager
def _keeping_latest(store: Path) -> Iterator[None]:
    """Restore the link, so that ``verify store/latest`` means the same finding next time."""
    link = store / "latest"
    target = link.readlink() if link.is_symlink() else None
    try:
        yield
    finally:
        with suppress(OSError, ValueError):
            if target is not None:
                point_latest(store, store / target)
            elif link.is_symlink() and not link.exists():
                link.unlink()


def _save(plan: _Plan, verification: Verification, display: Display) -> Counts | None:
    """Add the runs of the builds that have the bug to the record, and return its new rate.

    All of their runs are added, not only the failures. Stopping at the first failure does not bias
    the rule, whose estimate depends only on the counts.
    """
    identity = verification.identity
    arms = ((plan.new, verification.new), (plan.old, verification.old))
    counts = [
        arm.counts(identity)
        for build, arm in arms
        if arm and arm.has_failed and build in plan.same_tests
    ]
    if not any(each.tried for each in counts):
        return None
    record = record_of(plan.directory, identity)  # another process may have changed it
    counts.append(record.rate if record.rate.tried else plan.record.rate)
    # Simulations use the same seeds each time, so their counts overlap.
    rate = max(counts, key=lambda c: c.tried) if plan.is_simulated else sum(counts, Counts())
    try:
        write_record(plan.directory, replace(record, rate=rate))
    except (OSError, HostError) as error:
        display.note(f"the failure rate was not saved: {error}")
        return None
    return rate


def _output(
    plan: _Plan,
    verification: Verification,
    reason: Reason | None,
    recorded: Counts | None,
    seconds: float,
) -> VerifyOutput:
    identity, decision, answer = (
        verification.identity,
        verification.decision,
        verification.answer,
    )
    is_present = answer == "present"
    return VerifyOutput(
        verdict=answer,
        summary=_headline(identity, verification, reason),
        reason=reason,
        finding=identity,
        test=str(plan.directory),
        confidence=decision.confidence,
        chance=None
        if is_present
        else chance_of_passes(decision.earlier, decision.counts.tried),
        passes_left=None if is_present else verification.passes_left,
        rate=decision.earlier,
        build=verification.new.summary(identity),
        old_build=verification.old.summary(identity) if verification.old else None,
        original_test=str(plan.original_directory) if plan.original_directory else None,
        original=verification.original.summary(identity) if verification.original else None,
        recorded=recorded,
        seconds=round(seconds, 3),
    )


def _headline(identity: Identity, verification: Verification, reason: Reason | None) -> str:
    if reason == "old-build-passes" and verification.old and verification.old.has_failed:
        return "CANNOT TELL: the old build fails only with the original seed"
    if reason is not None:
        return f"CANNOT TELL: {_REASONS[reason]}"
    shown, where = verification.new.symptom(identity), ""
    if not shown and verification.original:
        shown, where = verification.original.symptom(identity), " in the original test"
    name = (shown or identity.symptoms[0]).partition(":")[0]  # without the message of a crash
    if shown in identity.symptoms:
        return f"PRESENT: {name} occurred again{where}"
    if shown:
        return f"PRESENT: {name} occurred{where}, which is another symptom of the finding"
    decision = verification.decision
    return (
        f"GONE: {name} did not occur in {plural(decision.counts.tried, 'run')} "
        f"(confidence {percent(decision.confidence)})"
    )
