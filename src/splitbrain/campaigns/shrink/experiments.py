"""Chooses the next test to run when a failure is intermittent and runs are expensive.

One failure shows that a test is enough, but it takes several passes to show that a part of it is
needed. Every candidate therefore gets one run first, and the first one that fails becomes the best
test. The best test then alternates with its *controls*, each of which lacks one of its parts, until
their passes are too unlikely to be a coincidence. A control that fails becomes the best test.

Fewer targets and settings can make a failure rarer, and its comparisons longer. Each topic is
therefore settled on its own *base*, the last test that changed this topic or an earlier one.

The module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Literal, get_args

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.results.findings.confidence import Counts, is_gone
from splitbrain.results.findings.identity import Outcome, counts_of

Topic = Literal["faults", "targets", "settings"]
"""What a candidate changes. The topics are settled in this order."""
TOPICS: Final[tuple[Topic, ...]] = get_args(Topic)

_CONFIDENCE: Final[dict[Topic, float]] = {"faults": 0.98, "targets": 0.99, "settings": 0.99}
"""It is higher than that of ``verify``, because one statement rests on several comparisons."""
_COMPARISON_FACTOR: Final = 3
"""A test in a comparison may have this many times as many runs as any other."""
_UNDECIDED_MAX: Final = 3
"""A test is given up once its runs without an outcome outnumber the others by this much."""


class Candidate(msgspec.Struct, frozen=True, kw_only=True):
    """A test that is smaller or weaker than the base of its topic.

    Attributes:
        change: how it differs, such as "with a kill instead". A change is screened only once, even
            if the base has changed since.
        part: the setting that it removes, if there is one.
        is_screened: whether it gets a run before any comparison begins.
        is_control: whether the topic is settled only once this test has passed often enough.
        is_retried: whether a test that is not a control gets further runs after its screening.
    """

    spec: TestSpec
    topic: Topic
    change: str
    part: str = ""
    is_screened: bool = True
    is_control: bool = False
    is_retried: bool = False


class Experiments:
    """Proposes runs, and keeps their outcomes.

    Args:
        failed: a test that has failed. That run is not counted.
        candidates_of: lists the candidates of a test that has failed, the most promising one first.
        attempts: the maximum number of runs of a candidate that is not a control.

    Attributes:
        path: the tests that have failed, from the first to the best.
        bases: the base of each topic.
        candidates: those of the bases.
    """

    def __init__(
        self,
        failed: TestSpec,
        candidates_of: Callable[[TestSpec], Sequence[Candidate]],
        attempts: int,
    ) -> None:
        self._candidates_of = candidates_of
        self._attempts = attempts
        self._outcomes: dict[bytes, list[Outcome]] = {}
        self._screened: set[str] = set()
        self.path: list[TestSpec] = []
        self.bases: dict[Topic, TestSpec] = {}
        self.candidates: Sequence[Candidate] = ()
        self.adopt(failed, TOPICS)

    @property
    def best(self) -> TestSpec:
        return self.path[-1]

    def adopt(self, failed: TestSpec, topics: Sequence[Topic]) -> None:
        """Make a test the best one. The run that selected it would overstate its failure rate."""
        self.path.append(failed)
        self.bases.update(dict.fromkeys(topics, failed))
        kept = [each for each in self.candidates if each.topic not in topics]
        new = [each for each in self._candidates_of(failed) if each.topic in topics]
        self.candidates = [*kept, *new]

    def record(self, spec: TestSpec, outcome: Outcome) -> None:
        topic = next((each.topic for each in self.candidates if each.spec == spec), None)
        if outcome == "failed" and topic:
            self.adopt(spec, TOPICS[TOPICS.index(topic) :])
            return
        self._outcomes_of(spec).append(outcome)
        self._screened.update(each.change for each in self.candidates if each.spec == spec)

    def counts(self, spec: TestSpec) -> Counts:
        return counts_of(self._outcomes_of(spec))

    def controls(self, topic: Topic) -> list[Candidate]:
        return [each for each in self.candidates if each.is_control and each.topic == topic]

    def is_harmless(self, control: Candidate) -> bool:
        """Whether a control has passed too often to fail as often as its base."""
        base, own = self.counts(self.bases[control.topic]), self.counts(control.spec)
        if is_exact(self.bases[control.topic]):
            return not own.failed and own.tried >= self._attempts
        is_possible = base.failed > 0 and not own.failed
        return is_possible and is_gone(base, own.tried, _CONFIDENCE[control.topic])

    def propose(self, fits: Callable[[TestSpec], bool]) -> TestSpec | None:
        """Return the next test, or None if no test that ``fits`` into the time can settle more."""
        candidates = [each for each in self.candidates if fits(each.spec)]
        for candidate in candidates:
            is_new = candidate.change not in self._screened and not self._runs(candidate.spec)
            if is_new and candidate.is_screened:
                return candidate.spec
        for topic in TOPICS:
            own = [each for each in candidates if each.topic == topic]
            if arms := self._open_arms(self.bases[topic], own):
                return min(filter(fits, arms), key=self._runs, default=None)
        return None

    def measurement(self, fits: Callable[[TestSpec], bool]) -> TestSpec | None:
        """Return the last test that does not fail only rarely, while its rate needs further runs."""
        for spec in reversed(self.path[1:] or self.path):
            counts = self.counts(spec)
            is_rare = 2 * (counts.tried - counts.failed) > max(counts.tried, self._attempts)
            if not is_rare:
                return spec if self._may_run(spec, self._attempts) and fits(spec) else None
        return None

    def most_reliable(self) -> TestSpec:
        """Return the smallest test that failed in half of its runs, or else most often."""

        def reliability(spec: TestSpec) -> float:
            counts = self.counts(spec)
            return min(0.5, counts.failed / max(counts.tried, 1))

        return max(reversed(self.path[1:] or self.path), key=reliability)

    def _open_arms(self, base: TestSpec, candidates: Sequence[Candidate]) -> list[TestSpec]:
        """Return the tests that need further runs.

        A comparison ends if its base passes all of its first ``attempts`` runs.
        """
        limit = _COMPARISON_FACTOR * self._attempts
        counts = self.counts(base)
        is_too_rare = (
            not counts.failed and counts.tried >= self._attempts and not is_exact(base)
        )
        controls = [
            each.spec
            for each in candidates
            if each.is_control
            and not is_too_rare
            and not self.is_harmless(each)
            and self._may_run(each.spec, limit)
        ]
        guesses = [
            each.spec
            for each in candidates
            if each.is_retried and self._may_run(each.spec, self._attempts)
        ]
        arms = [*guesses, *controls]
        if (
            arms
            and not is_exact(base)
            and self._may_run(base, limit if controls else self._attempts)
        ):
            arms.insert(0 if controls else len(arms), base)
        return arms

    def _may_run(self, spec: TestSpec, limit: int) -> bool:
        decided = self.counts(spec).tried
        return decided < limit and self._runs(spec) - decided < decided + _UNDECIDED_MAX

    def _runs(self, spec: TestSpec) -> int:
        return len(self._outcomes_of(spec))

    def _outcomes_of(self, spec: TestSpec) -> list[Outcome]:
        return self._outcomes.setdefault(key_of(spec), [])


def is_exact(spec: TestSpec) -> bool:
    """Whether a test is a simulated script, which fails for certain with one seed.

    It may never fail with another seed, so its controls only need a fixed number of passes.
    """
    return spec.is_simulated and bool(spec.operations)


def key_of(spec: TestSpec) -> bytes:
    """Return a hashable value that is equal for equal specs."""
    return msgspec.json.encode(spec, order="deterministic")
