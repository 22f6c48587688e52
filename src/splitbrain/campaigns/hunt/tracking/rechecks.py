"""Repeats the tests of earlier hunts' findings, until each has failed again or counts as gone.

The rule is that of ``verify``, and the passes of several hunts add up.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.contracts.binaries import BinariesOptions
from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import node_settings
from splitbrain.results.findings.confidence import passes_needed
from splitbrain.results.findings.decision import ORIGINAL_PASSES, Answer, Decision
from splitbrain.results.findings.identity import Outcome
from splitbrain.results.findings.lookup import stored_rate, with_record
from splitbrain.results.hunts import Finding
from splitbrain.runner.rerun import with_later_seed


class Rechecks:
    """The earlier findings that this hunt has not decided yet.

    Args:
        example: a test of this hunt.
    """

    def __init__(self, state: HuntState, policy: HuntPolicy, example: TestSpec) -> None:
        self._state = state
        self._policy = policy
        self._example = example
        self._decisions: dict[str, Decision] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._decisions

    def passes(self, key: str) -> int:
        return self._decisions[key].counts.tried

    @property
    def undecided(self) -> list[Finding]:
        return [self._state.total.findings[key] for key in self._decisions]

    def start(self, finding: Finding) -> None:
        """Queue the first run of an earlier finding's test, if it has this hunt's target."""
        has_same_target = _target_of(finding.spec) == _target_of(self._example)
        if not (has_same_target and finding.is_open and self.may_repeat(finding.spec)):
            return
        finding = with_record(finding, self._state.records.directory)
        # In a simulation, a hunt's own repetitions have the same seed, so they give no rate.
        rate = finding.repetitions
        if finding.spec.is_simulated:
            rate = stored_rate(finding, self._state.records.directory)
        decision = self._decisions[finding.key] = Decision(rate)
        for _ in range(finding.passes):
            decision.add("passed")
        self._state.retry(finding, self._on_this_build(repeated_spec(finding)))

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
        decision = self._decisions[finding.key]
        # Any change may shift the schedule of a simulation, so its own seed proves nothing.
        if not (spec.is_simulated and spec == self._on_this_build(repeated_spec(finding))):
            decision.add(outcome)
        test = repeated_spec(finding)
        if decision.answer == "gone":
            further_passes = decision.counts.tried - passes_needed(decision.earlier)
            if finding.small is None or further_passes >= ORIGINAL_PASSES:
                return "gone"
            test = finding.spec
        if not decision.is_stalled and self._state.seconds < self._state.follow_up_limit_s:
            if test.is_simulated:
                test = with_later_seed(test, 1 + len(decision.outcomes))
            self._state.retry(finding, self._on_this_build(test))
        return "unknown"

    def end(self, key: str) -> None:
        del self._decisions[key]


def repeated_spec(finding: Finding) -> TestSpec:
    return finding.spec if finding.small is None else finding.small.spec


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load, OutsideOptions.of(spec).outside


def _servers_of(spec: TestSpec) -> list[object]:
    return [spec.builtin_options.get(name) for name in ("endpoints", *node_settings())]
