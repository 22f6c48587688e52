"""Repeats the tests of earlier hunts' findings, until each has failed again or counts as gone.

The rule is that of ``verify``, and the passes of several hunts add up. A finding's own test comes
first, and then those of the findings that were merged into it.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.contracts.binaries import BinariesOptions
from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import node_settings
from splitbrain.results.findings.confidence import Counts, passes_needed
from splitbrain.results.findings.decision import (
    ORIGINAL_PASSES,
    Answer,
    Decision,
    merged_passes,
)
from splitbrain.results.findings.identity import Outcome
from splitbrain.results.findings.lookup import merged_findings, stored_rate, with_record
from splitbrain.results.hunts import Finding
from splitbrain.runner.rerun import with_later_seed


class _Test:
    """The test of a finding, or of one that was merged into it, and its outcomes so far."""

    def __init__(self, finding: Finding, rate: Counts) -> None:
        self.finding = finding
        fixed = merged_passes(rate, is_simulated=finding.spec.is_simulated)
        self._passes = (finding.merged_into and fixed) or passes_needed(rate)
        self.decision = Decision(passes=self._passes)

    @property
    def has_passed(self) -> bool:
        further = 0 if self.finding.small is None else ORIGINAL_PASSES
        return self.decision.counts.tried >= self._passes + further

    @property
    def next_spec(self) -> TestSpec:
        """The original test follows the shrunk one."""
        is_original = self.decision.answer == "gone"
        spec = self.finding.spec if is_original else repeated_spec(self.finding)
        if spec.is_simulated:
            return with_later_seed(spec, 1 + len(self.decision.outcomes))
        return spec


class Rechecks:
    """The earlier findings that this hunt has not decided yet.

    Args:
        example: a test of this hunt.
    """

    def __init__(self, state: HuntState, policy: HuntPolicy, example: TestSpec) -> None:
        self._state = state
        self._policy = policy
        self._example = example
        self._tests: dict[str, list[_Test]] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._tests

    def passes(self, key: str) -> int:
        return sum(test.decision.counts.tried for test in self._tests[key])

    @property
    def undecided(self) -> list[Finding]:
        return [self._state.total.findings[key] for key in self._tests]

    def tested(self, key: str) -> Finding:
        """Return the part of a finding whose test is being repeated."""
        return self._current(key).finding

    def _current(self, key: str) -> _Test:
        tests = self._tests[key]
        return next((test for test in tests if not test.has_passed), tests[-1])

    def start(self, finding: Finding) -> None:
        """Queue the first run of an earlier finding's test, if it has this hunt's target."""
        if not (finding.is_open and self._can_test(finding)):
            return
        finding = with_record(finding, self._state.records.directory)
        parts = finding.own_part, *merged_findings(finding, self._state.total.findings.values())
        self._tests[finding.key] = [_Test(part, self._rate_of(part)) for part in parts]
        for _ in range(finding.passes):
            self._current(finding.key).decision.add("passed")
        self._begin_test(finding)

    def _rate_of(self, finding: Finding) -> Counts:
        """In a simulation, a hunt's own repetitions have the same seed, so they give no rate."""
        if finding.spec.is_simulated:
            return stored_rate(finding, self._state.records.directory)
        return with_record(finding, self._state.records.directory).rate

    def _begin_test(self, finding: Finding) -> None:
        """A test that this hunt cannot run leaves the finding undecided."""
        tested = self.tested(finding.key)
        if self._can_test(tested):
            self._state.retry(finding, self._on_this_build(repeated_spec(tested)))

    def _can_test(self, finding: Finding) -> bool:
        has_same_target = _target_of(finding.spec) == _target_of(self._example)
        return has_same_target and self.may_repeat(finding.spec)

    def may_repeat(self, spec: TestSpec) -> bool:
        """A hunt must not touch servers that only an earlier hunt was given."""
        has_same_servers = _servers_of(spec) == _servers_of(self._example)
        return has_same_servers and self._policy.may_repeat(spec)

    def _on_this_build(self, spec: TestSpec) -> TestSpec:
        names = BinariesOptions.named(binaries="").keys()
        options = {name: value for name, value in spec.options.items() if name not in names}
        given = self._example.options
        options |= {name: given[name] for name in names if name in given}
        return replace(spec, options=options)

    def add(self, finding: Finding, spec: TestSpec, outcome: Outcome) -> Answer:
        """Take in the outcome of a run, and queue the next one if it is needed and there is time."""
        if outcome == "failed":
            return "present"
        test = self._current(finding.key)
        # Any change may shift the schedule of a simulation, so its own seed proves nothing.
        if not (spec.is_simulated and spec == self._on_this_build(repeated_spec(test.finding))):
            test.decision.add(outcome)
        if self._current(finding.key).has_passed:
            return "gone"
        if test.decision.is_stalled or self._state.seconds >= self._state.follow_up_limit_s:
            return "unknown"
        if test.has_passed:
            self._begin_test(finding)
        else:
            self._state.retry(finding, self._on_this_build(test.next_spec))
        return "unknown"

    def end(self, key: str) -> None:
        del self._tests[key]


def repeated_spec(finding: Finding) -> TestSpec:
    return finding.spec if finding.small is None else finding.small.spec


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load, OutsideOptions.of(spec).outside


def _servers_of(spec: TestSpec) -> list[object]:
    return [spec.options.get(name) for name in ("endpoints", *node_settings())]
