"""The findings and the verdict of a suite's sweep. It does no I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import PurePath
from typing import Final

from msgspec.structs import replace

from splitbrain.checkers.statement import Verdict
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.suite_sweeps import SYSTEM, SiteFailure, SiteFinding
from splitbrain.results.text import and_list, count, one_line_command, plural, shorten
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.sweeps.planning.gaps import BypassTally
from splitbrain.sweeps.suite.messages import Site
from splitbrain.sweeps.suite.plan import Job
from splitbrain.sweeps.suite.search import Failure, SuiteSearch
from splitbrain.sweeps.verdicts.flags import PYTEST_FLAGS

OUT_OF_TIME: Final = "the time ran out"
_FAULT_TEXTS: Final = {
    "lost-reply": "a lost reply to {}",
    "dropped-request": "a reset connection before {}",
    "deadlock": "a deadlock at {}",
    "serialization-failure": "a serialization failure at {}",
    "read-only": "a read-only error at {}",
}
_CUT_OFF: Final = "the error was not raised, and a later call failed on the broken connection"
_EXPLAINED_MAX: Final = 2
_LISTED_MAX: Final = 6
_ROUTE_MAX: Final = 3
_TEXT_MAX: Final = 160
_OMISSIONS: Final = {
    "test": "that tests make themselves",
    "library": "that libraries make in their own threads",
    "assertion": "that are reads in assertions",
    "unknown": "whose caller is unknown",
}


def findings_of(
    failures: Sequence[Failure],
    known: Sequence[KnownFinding],
    repeat: Callable[[str, Job], str],
) -> list[SiteFinding]:
    """Group the failures by their line, or by their driver if its retries are their common cause."""
    names = Counter[str]()
    ids = {}
    own_failures = (each for each in failures if not each.trial.is_repeated_by_driver)
    for site in sorted({failure.job.target.place.site for failure in own_failures}):
        name = id_of(site)
        names[name] += 1
        ids[site] = name if names[name] == 1 else f"{name}-{names[name]}"
    groups: dict[str, list[SiteFailure]] = {}
    for failure in sorted(failures, key=_rank):
        place = failure.job.target.place
        is_driver = failure.trial.is_repeated_by_driver
        name = f"{place.server}-driver-retries" if is_driver else ids[place.site]
        groups.setdefault(name, []).append(_describe(failure, repeat))
    accepted = {name for each in known if each.system == SYSTEM for name in each.symptoms}
    findings = []
    for name, own in groups.items():
        own.sort(key=lambda failure: failure.symptom in accepted)
        is_known = own[0].symptom in accepted
        findings.append(SiteFinding(id=name, failures=tuple(own), is_known=is_known))
    return findings


def id_of(site: Site) -> str:
    """Name a finding after its function.

    >>> id_of(Site("shop/orders.py", 7, "Cart._add.<locals>.save", ""))
    'orders-cart-add-save'
    """
    text = f"{PurePath(site.path).stem} {site.function.replace('<locals>', '')}"
    return "-".join(word for word, _ in groupby(re.findall(r"[^\W_]+", text.lower())))


def _rank(failure: Failure) -> tuple[bool, ...]:
    """A request that was executed twice is the clearest harm."""
    job, is_logged = failure.job, failure.trial.reaction.is_logged
    is_duplicate = (
        job.fault == "lost-reply" and job.target.is_write and failure.trial.is_repeated
    )
    return not is_duplicate, is_logged, not job.target.is_write, failure.deviation is not None


def _describe(failure: Failure, repeat: Callable[[str, Job], str]) -> SiteFailure:
    ending, call = failure.trial.ending, failure.trial.struck
    assert call is not None
    described = SiteFailure(
        **failure.job.target.place.site._asdict(),
        fault=failure.job.fault,
        call=f"{call.name.signature} on {call.name.callee}",
        kind=failure.job.target.place.command,
        is_repeated=failure.job.target.is_write and failure.trial.is_repeated,
        is_repeated_by_driver=failure.trial.is_repeated_by_driver,
        is_logged=failure.trial.reaction.is_logged,
        route=tuple(map(str, failure.reach.route)),
        callers=tuple(f"{site.function}: {site.source}" for site in failure.reach.route),
        test=failure.reach.test,
        harm="hung" if ending.outcome == "hung" else "failed",
        text=ending.text,
        details=ending.details,
        command=repeat(failure.reach.test, failure.job),
    )
    if failure.deviation is None:
        return described
    worst, *others = (each.text for each in failure.deviation.differences)
    return replace(described, harm="state", text=worst, details="\n".join(others))


@dataclass
class SuiteVerdict:
    """Derives the verdict, possibly of an unfinished sweep.

    Attributes:
        obstacle: why the sweep has ended early, if it has.
        load_errors: the files that pytest could not collect, with their errors.
        outside: what the tests have sent to the outside, or the sandbox has refused.
        only: the attempts that a repeat command has asked for.
    """

    search: SuiteSearch
    findings: Sequence[SiteFinding]
    obstacle: str
    load_errors: dict[str, str]
    outside: BypassTally
    only: Sequence[str]
    seconds: float

    @property
    def counts(self) -> dict[str, int]:
        plan, results = self.search.plan, self.search.results
        struck = {job.target for job, result in results.jobs.items() if result != "missed"}
        writes = {target for target in plan.reaches if target.is_write}
        jobs = Counter(results.jobs.values())
        return {
            **{f"tests_{name}": number for name, number in results.tests.items()},
            "tests_unrecorded": self.search.unrecorded,
            "sites": len({target.place.site for target in plan.reaches}),
            "sites_covered": len({target.place.site for target in struck}),
            "write_sites": len({target.place.site for target in writes}),
            "write_sites_covered": len({target.place.site for target in writes & struck}),
            **{f"faults_{name}": number for name, number in jobs.items()},
            "faults_remaining": len(self.search.remaining),
        }

    @property
    def _new(self) -> list[SiteFinding]:
        return [finding for finding in self.findings if not finding.is_known]

    def _jobs(self, result: str) -> list[Job]:
        return [job for job, own in self.search.results.jobs.items() if own == result]

    def headline(self) -> tuple[Verdict, str]:
        """Return the verdict and its sentence."""
        results = self.search.results
        if new := self._new:
            places = plural(len({place for each in new for place in each.places}), "call site")
            return INVALID, f"{plural(len(new), 'finding')} at {places}"
        escapes = self.outside.gaps()
        if obstacle := escapes[0].text if escapes else self.obstacle:
            return UNKNOWN, obstacle
        if not (results.tests["swept"] or results.tests["callless"]):
            return UNKNOWN, "no test passed without faults"
        if not self.search.plan.reaches:
            return UNKNOWN, "no passing test has a call that can get a fault"
        if results.tests["failing"] > results.tests["swept"]:
            return UNKNOWN, "more tests fail without faults than could be swept"
        if not results.jobs and self.only:
            sites = sorted({target.place.site for target in self.search.plan.reaches})
            existing = and_list([str(site) for site in sites[:_LISTED_MAX]])
            return UNKNOWN, f"no call fits {self.only[0]!r}; there are calls at {existing}"
        if not results.jobs:
            return UNKNOWN, "none of the chosen faults applies to any call"
        if doubt := next(self._doubts(), None):
            return UNKNOWN, doubt
        if self.findings:
            return VALID, "the code carried on wrongly only at known call sites"
        return VALID, "no fault made the code carry on wrongly"

    def _doubts(self) -> Iterator[str]:
        """Yield each reason why a sweep that has finished is not valid."""
        for job in self._jobs("unconfirmed"):
            yield f"a test failed after {job}, but not in every repetition"
        for target in (job.target for job in self._jobs("missed")):
            if target.is_main_write:
                yield f"no repeatable test makes the write at {target.place.site}"
        failed = {job.target.place for job in self._jobs("failed")}
        for job in self._jobs("obscured"):
            if job.target.is_write and job.target.place not in failed:
                yield f"no test could check the result of {job}: {_CUT_OFF}"
        for job in self._jobs("uncompared"):
            yield f"the data could not be compared after {job}"
        if not self.only:
            for command, test in self.search.plan.unknown_writes.items():
                write = f"{shorten(command, _TEXT_MAX)} in {test}"
                yield f"the write {write} got no fault, because its caller is unknown"

    def entries(self) -> Iterator[Entry]:
        yield from self._finding_entries()
        yield from self._escape_entries()
        counts = Counter(self.counts)
        yield Entry(
            Label.TESTED,
            f"{count(counts['write_sites_covered'])} of {plural(counts['write_sites'], 'call site')} "
            f"that write, and {count(counts['sites_covered'])} of all {count(counts['sites'])}, "
            f"from {plural(counts['tests_swept'], 'test')} ({self.seconds:.0f} s)",
        )
        struck = len(self.search.results.jobs) - counts["faults_missed"]
        if struck:
            yield Entry(
                Label.TESTED,
                f"{plural(struck, 'fault')}, of which the code survived "
                f"{count(counts['faults_passed'])} and reported {count(counts['faults_reported'])} "
                "as errors",
            )
        yield from self._limits(counts)

    def _finding_entries(self) -> Iterator[Entry]:
        new = self._new
        for position, finding in enumerate(new):
            form = Form.BOTH if position < _EXPLAINED_MAX else Form.FULL
            title_form = Form.BOTH if position < _LISTED_MAX else Form.FULL
            yield Entry(Label.FINDING, _title(finding), title_form)
            first, *others = finding.failures
            yield from (Entry("", text, form) for text in _explanation(first))
            for failure in others:
                yield from (Entry("", text, Form.FULL) for text in _explanation(failure))
            if form == Form.BOTH and (places := finding.places[1:]):
                listed = places[:_LISTED_MAX]
                if len(places) > len(listed):
                    listed.append(f"{len(places) - len(listed)} more")
                yield Entry("", f"also at {and_list(listed)}", Form.BRIEF)
        if len(new) > _LISTED_MAX:
            yield Entry(Label.FINDING, f"and {len(new) - _LISTED_MAX} more", Form.BRIEF)
        if known := [finding.id for finding in self.findings if finding.is_known]:
            yield Entry(
                Label.FOUND, f"{plural(len(known), 'known finding')}: {and_list(known)}"
            )
        if new:
            yield Entry(Label.NEXT, f"to accept a finding: splitbrain known {new[0].id}")

    def _broken_tests(self, counts: Counter[str]) -> Iterator[Entry]:
        results = self.search.results
        if results.problems:
            kinds = Counter[str]()
            for error, tests in results.problems.items():
                kinds[error.partition(":")[0]] += len(tests)
            [(kind, number)] = kinds.most_common(1)
            error = next(each for each in results.problems if each.partition(":")[0] == kind)
            tests = results.problems[error]
            failing = plural(counts["tests_failing"], "test that fails", "tests that fail")
            yield Entry(Label.UNTESTED, f"{failing} without faults, such as {tests[0]}")
            yield Entry("", f"{count(number)} with an error like {shorten(error, _TEXT_MAX)}")
        for path, error in list(self.load_errors.items())[:1]:
            files = plural(len(self.load_errors), "file")
            yield Entry(Label.UNTESTED, f"{files} that pytest could not load, such as {path}")
            yield Entry("", shorten(error, _TEXT_MAX))

    def _limits(self, counts: Counter[str]) -> Iterator[Entry]:
        results = self.search.results
        if counts["tests_unrecorded"] or counts["faults_remaining"]:
            numbers = {"test": counts["tests_unrecorded"], "fault": counts["faults_remaining"]}
            left = and_list([plural(each, noun) for noun, each in numbers.items() if each])
            yield Entry(Label.UNTESTED, f"{left}, because {self.obstacle}")
            if self.obstacle == OUT_OF_TIME:
                yield Entry(Label.NEXT, "to test more: raise --splitbrain-minutes")
        deeper = len(list(self.search.plan.remaining())) - counts["faults_remaining"]
        if deeper and not self.only:
            yield Entry(Label.UNTESTED, f"{plural(deeper, 'fault')} beyond the depth writes")
        if further := self.search.further_tests:
            attempts = plural(len(further), "attempt")
            yield Entry(
                Label.UNTESTED,
                f"{attempts} to repeat, in other tests, a fault that one test survived",
            )
        yield from self._broken_tests(counts)
        if counts["tests_callless"] or counts["tests_skipped"]:
            yield Entry(
                Label.UNTESTED,
                f"{plural(counts['tests_callless'], 'test')} without a call that can get a "
                f"fault, and {count(counts['tests_skipped'])} skipped",
            )
        omitted = self.search.plan.omitted
        if parts := [
            f"{count(omitted[role])} {text}"
            for role, text in _OMISSIONS.items()
            if omitted[role]
        ]:
            yield Entry(Label.UNTESTED, f"some calls: {and_list(parts)}")
        for command, test in list(self.search.plan.unknown_writes.items())[:1]:
            yield Entry("", f"these include a write, {shorten(command, _TEXT_MAX)}, in {test}")
        for result, text in (
            ("missed", "whose call or test was not repeatable"),
            ("unconfirmed", "after which a test failed only sometimes"),
            ("obscured", f"after which {_CUT_OFF}"),
        ):
            if jobs := self._jobs(result):
                yield Entry(
                    Label.UNCHECKED, f"{plural(len(jobs), 'fault')} {text}, such as {jobs[0]}"
                )
        yield Entry(
            Label.UNTESTED,
            "crashes, delays and server restarts, which need a test with the marker sweep",
        )
        if results.unread:
            yield Entry(Label.UNCHECKED, and_list(sorted(results.unread)))
        yield from (Entry(remark.label, remark.text) for remark in self.outside.omissions())

    def _escape_entries(self) -> Iterator[Entry]:
        """The headline has the first of them, unless there are findings."""
        escapes = self.outside.gaps()
        further = escapes if self._new else escapes[1:]
        for position, escape in enumerate(further):
            form = Form.BOTH if position < _EXPLAINED_MAX else Form.FULL
            yield Entry(Label.WARNING, escape.text, form)
        if escapes:
            yield Entry(
                Label.NEXT,
                "add a server that the tests use to --splitbrain-sweep, or else give them a mock or "
                "deselect them",
            )
        for remark in self.outside.advice(PYTEST_FLAGS.exclude, PYTEST_FLAGS.writable):
            yield Entry(remark.label, remark.text)


def _title(finding: SiteFinding) -> str:
    first = finding.failures[0]
    if first.is_repeated_by_driver:
        places = plural(len(finding.places), "call site")
        return f"{finding.id}: the driver repeats requests that have taken effect, at {places}"
    return f"{finding.id}, at {first.place}: {first.source}"


def _explanation(failure: SiteFailure) -> Iterator[str]:
    cause = _FAULT_TEXTS[failure.fault].format(failure.call)
    if failure.is_repeated_by_driver:
        reaction = f"the driver sent the request of {failure.place} again"
    elif failure.is_repeated:
        reaction = "the same request was sent again"
    elif failure.is_logged:
        reaction = "the code logged the error, but did not raise it"
    else:
        reaction = "the code did not raise the error"
    harm = {"failed": "failed", "hung": "hung", "state": "passed, but left other data"}
    yield f"after {cause}, {reaction}"
    if failure.route:
        yield f"that line was called from {', from '.join(failure.route[:_ROUTE_MAX])}"
    yield f"{failure.test} {harm[failure.harm]}: {shorten(failure.text, _TEXT_MAX)}"
    yield f"to repeat it: {one_line_command(failure.command)}"
