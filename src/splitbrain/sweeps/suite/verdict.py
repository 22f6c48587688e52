"""The verdict of a suite's sweep, and its list of call sites. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from splitbrain.checkers.runs.attempts import NO_EFFECT
from splitbrain.checkers.statement import Verdict
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.results.suite_sweeps import SiteFailure, SiteFinding, SiteResult, SweptSite
from splitbrain.results.text import and_list, count, one_line_command, plural, shorten
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.sweeps.planning.gaps import BypassTally
from splitbrain.sweeps.remarks import Reason
from splitbrain.sweeps.suite.plan import FAULTS, Job, Target
from splitbrain.sweeps.suite.search import SuiteSearch
from splitbrain.sweeps.verdicts.flags import PYTEST_FLAGS

OUT_OF_TIME: Final = Reason(
    "budget",
    "the time ran out",
    "to test more: raise --splitbrain-minutes, or continue with --splitbrain-resume",
)
_CUT_OFF: Final = "the error was not raised, and a later call failed on the broken connection"
_EXPLAINED_MAX: Final = 2
_LISTED_MAX: Final = 6
_TEXT_MAX: Final = 160
_OMISSIONS: Final = {
    "test": "that tests make themselves",
    "library": "that libraries make in their own threads",
    "assertion": "that are reads in assertions",
    "unknown": "whose caller is unknown",
}


@dataclass
class SuiteVerdict:
    """Derives the verdict, possibly of an unfinished sweep.

    Attributes:
        obstacle: why the sweep has ended early, if it has.
        load_errors: the files that pytest could not collect, with their errors.
        outside: what the tests have sent to the outside, or the sandbox has refused.
    """

    search: SuiteSearch
    findings: Sequence[SiteFinding]
    obstacle: Reason | None
    load_errors: dict[str, str]
    outside: BypassTally
    seconds: float

    @property
    def counts(self) -> dict[str, int]:
        plan, results = self.search.plan, self.search.results
        struck = {job.target for job, result in results.jobs.items() if result != "missed"}
        writes = {target for target in plan.reaches if target.is_write}
        jobs = Counter(results.jobs.values())
        return {
            **{f"tests_{name}": number for name, number in results.test_counts.items()},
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
        jobs = [job for job, own in self.search.results.jobs.items() if own == result]
        if result == "unconfirmed" and self.search.experiments.unconfirmed:
            jobs.append(self.search.experiments.unconfirmed)
        return jobs

    def headline(self) -> tuple[Verdict, str]:
        """Return the verdict and its sentence."""
        if new := self._new:
            places = plural(len({place for each in new for place in each.places}), "call site")
            return INVALID, f"{plural(len(new), 'finding')} at {places}"
        if doubt := self.doubt:
            return UNKNOWN, doubt.text
        if self.findings:
            return VALID, "the code carried on wrongly only at known call sites"
        if not self.search.plan.reaches:
            reasons = sorted(set(self.search.plan.excluded.values()))
            return VALID, f"all call sites are {' or '.join(reasons)}, so no fault was injected"
        return VALID, "no fault made the code carry on wrongly"

    @property
    def doubt(self) -> Reason | None:
        """The first reason why the sweep would not be valid, even without new findings."""
        if escapes := self.outside.gaps():
            return escapes[0]
        if self.obstacle:
            return self.obstacle
        if text := self._why_vacuous():
            return Reason("vacuous", text)
        return next(self._undecided_faults(), None)

    def _why_vacuous(self) -> str:
        plan, results, only = self.search.plan, self.search.results, self.search.scope.only
        tests = results.test_counts
        with_calls = tests["swept"] + tests["unselected"]
        if not (with_calls or tests["callless"]):
            return "no test passed without faults"
        if not with_calls:
            return "no passing test has a call that can get a fault"
        if tests["failing"] > with_calls:
            return "more tests fail without faults than could be swept"
        if results.jobs or not plan.reaches:
            return ""
        if only:
            sites = sorted({target.place.site for target in plan.reaches})
            existing = and_list([str(site) for site in sites[:_LISTED_MAX]])
            return f"no call fits {only[0]!r}; there are calls at {existing}"
        if any(target.is_write for target in plan.excluded):
            return ""  # the selection has only reads
        return "none of the chosen faults applies to any call"

    def _undecided_faults(self) -> Iterator[Reason]:
        for job in self._jobs("unconfirmed"):
            yield Reason(
                "unconfirmed", f"a test failed after {job}, but not in every repetition"
            )
        for target in (job.target for job in self._jobs("missed")):
            if target.is_main_write:
                text = f"no repeatable test makes the write at {target.place.site}"
                yield Reason(NO_EFFECT, text)
        failed = {job.target.place for job in self._jobs("failed")}
        for job in self._jobs("obscured"):
            if job.target.is_write and job.target.place not in failed:
                yield Reason(
                    "unchecked", f"no test could check the result of {job}: {_CUT_OFF}"
                )
        for job in self._jobs("uncompared"):
            yield Reason("unchecked", f"the data could not be compared after {job}")
        if not self.search.scope.only:
            for command, test in self.search.plan.unknown_writes.items():
                write = f"{shorten(command, _TEXT_MAX)} in {test}"
                text = f"the write {write} got no fault, because its caller is unknown"
                yield Reason(NO_EFFECT, text)

    def sites(self) -> list[SweptSite]:
        """Return each call site with its results, in the order of the source."""
        plan = self.search.plan
        results: dict[Job, SiteResult | Literal["not run", "beyond depth"]] = {}
        results |= dict.fromkeys(plan.remaining(), "beyond depth")
        results |= dict.fromkeys(self.search.remaining, "not run")
        results |= self.search.results.jobs
        targets = {target for target in plan.reaches if target.variant is None}
        selected = {target.place for target in targets}
        targets |= {target for target in plan.excluded if target.place not in selected}
        targets |= {job.target for job in results}
        sites = []
        for target in sorted(targets, key=lambda each: (each.place, _variant_text(each))):
            jobs = (Job(target, fault) for fault in FAULTS)
            site = SweptSite(
                place=str(target.place.site),
                source=target.place.site.source,
                call=f"{target.place.command} on {target.place.server}",
                writes=target.is_write,
                variant=_variant_text(target),
                results={job.fault: results[job] for job in jobs if job in results},
                skipped="" if target in plan.reaches else plan.excluded[target],
            )
            sites.append(site)
        return sites

    def entries(self) -> Iterator[Entry]:
        yield from self._finding_entries()
        yield from self._escape_entries()
        counts = Counter(self.counts)
        writes = plural(counts["write_sites"], "call site that writes", "call sites that write")
        yield Entry(
            Label.TESTED,
            f"{count(counts['write_sites_covered'])} of {writes}, and "
            f"{count(counts['sites_covered'])} of all {count(counts['sites'])}, "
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
            yield Entry(Label.FINDING, finding.title, title_form)
            first, *others = finding.failures
            yield from (Entry("", text, form) for text in _explanation(first))
            for failure in others:
                yield from (Entry("", text, Form.FULL) for text in _explanation(failure))
            if form == Form.BOTH and (places := finding.places[1:]):
                yield Entry("", f"also at {_some(places)}", Form.BRIEF)
            elif form == Form.BOTH and others:
                further = plural(len(others), "further failure")
                yield Entry("", f"the report has {further} at this line", Form.BRIEF)
        if len(new) > _LISTED_MAX:
            yield Entry(Label.FINDING, f"and {len(new) - _LISTED_MAX} more", Form.BRIEF)
        if known := [finding.id for finding in self.findings if finding.is_known]:
            yield Entry(
                Label.FOUND, f"{plural(len(known), 'known finding')}: {and_list(known)}"
            )
        if new:
            yield Entry(Label.NEXT, f"to accept a finding: splitbrain known {new[0].id}")
            yield Entry(Label.NEXT, f"to check a fix: splitbrain verify {new[0].id}")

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

    def _unselected(self) -> Iterator[Entry]:
        plan, changes = self.search.plan, self.search.scope.changes
        selected = {target.place.site for target in plan.reaches}
        reasons = {target.place.site: reason for target, reason in plan.excluded.items()}
        numbers = Counter(reason for site, reason in reasons.items() if site not in selected)
        for reason, number in sorted(numbers.items()):
            yield Entry(Label.UNTESTED, f"{plural(number, 'call site')} {reason}")
        if changes and (files := changes.unmatched):
            yield Entry(
                Label.UNTESTED,
                f"changes that touch no call site, in {_some(files)}; if they affect the "
                "handling of errors, omit --splitbrain-diff",
            )

    def _limits(self, counts: Counter[str]) -> Iterator[Entry]:
        numbers = {"test": counts["tests_unrecorded"], "fault": counts["faults_remaining"]}
        left = [plural(number, noun) for noun, number in numbers.items() if number]
        if left and self.obstacle:
            yield Entry(Label.UNTESTED, f"{and_list(left)}, because {self.obstacle.text}")
        if further := self.search.further_tests:
            attempts = plural(len(further), "attempt")
            yield Entry(
                Label.UNTESTED,
                f"{attempts} to repeat, in other tests, a fault that one test survived",
            )
        if self.obstacle == OUT_OF_TIME or (further and not self.obstacle):
            yield Entry(Label.NEXT, OUT_OF_TIME.advice)
        deeper = len(list(self.search.plan.remaining())) - counts["faults_remaining"]
        if deeper and not self.search.scope.only:
            text = (
                f"{plural(deeper, 'fault')} beyond the depth writes (--splitbrain-depth calls)"
            )
            yield Entry(Label.UNTESTED, text)
        yield from self._unselected()
        yield from self._broken_tests(counts)
        if counts["tests_callless"] or counts["tests_skipped"]:
            yield Entry(
                Label.UNTESTED,
                f"{plural(counts['tests_callless'], 'test')} without a call that can get a "
                f"fault, and {count(counts['tests_skipped'])} skipped",
                Form.FULL,
            )
        omitted = self.search.plan.omitted
        if parts := [
            f"{count(omitted[role])} {text}"
            for role, text in _OMISSIONS.items()
            if omitted[role]
        ]:
            yield Entry(Label.UNTESTED, f"some calls: {and_list(parts)}", Form.FULL)
        for command, test in list(self.search.plan.unknown_writes.items())[:1]:
            write = f"{shorten(command, _TEXT_MAX)} in {test}"
            yield Entry(Label.UNTESTED, f"writes whose caller is unknown, such as {write}")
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
        if unread := self.search.experiments.unread:
            yield Entry(Label.UNCHECKED, and_list(sorted(unread)))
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


def _some(names: Sequence[str]) -> str:
    listed = list(names[:_LISTED_MAX])
    if len(names) > len(listed):
        listed.append(f"{len(names) - len(listed)} more")
    return and_list(listed)


def _variant_text(target: Target) -> str:
    if target.variant is None:
        handlers = and_list([str(site) for site in target.handlers])
        return f"with a handler at {handlers}" if handlers else ""
    if target.variant == "last":
        return "as the last such call of a test"
    return f"called from {', from '.join(map(str, target.variant)) or 'a test'}"


def _explanation(failure: SiteFailure) -> list[str]:
    return [*failure.explanation(), f"to repeat it: {one_line_command(failure.command)}"]
