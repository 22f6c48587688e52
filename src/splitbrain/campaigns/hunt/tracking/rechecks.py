"""Repeats the tests of earlier hunts' findings, until each has failed again or counts as gone.

On real nodes, the rule is that of ``verify``, and the passes of several hunts add up. A simulation
repeats exactly, so one run decides, and the rest of the hunt tries other seeds.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.contracts.binaries import BinariesOptions
from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import node_settings
from splitbrain.results.findings.decision import Answer, Decision
from splitbrain.results.findings.identity import Outcome
from splitbrain.results.findings.lookup import with_record
from splitbrain.results.hunts import Finding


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
        decision = self._decisions[finding.key] = Decision(finding.repetitions)
        for _ in range(finding.passes):
            decision.add("passed")
        spec = finding.spec if finding.small is None else finding.small.spec
        self._state.retry(finding, self._on_this_build(spec))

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
        decision = self._decisions[finding.key]
        decision.add(outcome)
        answer = decision.answer
        if spec.is_simulated:
            # A shrunk simulation is too short for a valid verdict.
            is_clean = outcome == "unknown" and finding.small is not None
            if outcome == "passed" or is_clean:
                answer = "gone"
        elif not decision.is_finished and self._state.seconds < self._state.follow_up_limit_s:
            self._state.retry(finding, spec)
        return answer

    def end(self, key: str) -> None:
        del self._decisions[key]


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load, OutsideOptions.of(spec).outside


def _servers_of(spec: TestSpec) -> list[object]:
    return [spec.builtin_options.get(name) for name in ("endpoints", *node_settings())]
