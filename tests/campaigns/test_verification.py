"""The rule of ``verify``, on builds whose runs are scripted or drawn at a known rate."""

import itertools
import math
import random
from pathlib import Path

import pytest

from splitbrain.campaigns.verify import execution
from splitbrain.campaigns.verify.execution import Verification
from splitbrain.campaigns.verify.trials import Trial
from splitbrain.checkers.verdict import Result
from splitbrain.errors import NodeFailed
from splitbrain.results.findings.confidence import Counts, chance_of_passes
from splitbrain.results.findings.damage import Damage
from splitbrain.results.findings.decision import Decision
from splitbrain.results.findings.identity import Identity

BUG, OTHER = Damage(("lost-write",)), Damage(("stale-read",))
RUNS = {
    "F": ("invalid", (BUG,)),
    "B": ("invalid", (OTHER, BUG)),
    "O": ("invalid", (OTHER,)),
    "o": ("invalid", (OTHER,)),
    "P": ("valid", ()),
    "U": ("unknown", ()),
}
"""The runs fail, show both findings, show the other one (o: and end early), pass, or are unknown."""


class Scripted:
    """Repeats its last letter forever. E is an error, and I is an interruption."""

    def __init__(self, letters):
        self.letters, self.count = itertools.chain(letters, itertools.repeat(letters[-1])), 0

    def repeat(self, identity):
        self.count += 1
        letter = next(self.letters)
        if letter in "EI":
            raise NodeFailed("n1", "exited") if letter == "E" else KeyboardInterrupt
        verdict, damages = RUNS[letter]
        return Trial(
            directory=Path(str(self.count)),
            result=Result(verdict=verdict, summary=letter),
            sentence=letter,
            damages=damages,
            may_be_cut_short=letter == "o",
        )

    def report(self, trial):
        return trial.directory


class Drawn(Scripted):
    def __init__(self, rate, generator):
        self.letters = ("F" if generator.random() < rate else "P" for _ in itertools.count())
        self.count = 0


@pytest.fixture(autouse=True)
def removed(monkeypatch):
    paths = []
    monkeypatch.setattr(
        execution, "remove_directory", lambda path, **_: paths.append(path.name)
    )
    return paths


def verification(new, old=None, earlier=(3, 3), **arguments):
    return Verification(
        Identity.of(BUG), Counts(*earlier), new, old, confidence=0.95, **arguments
    )


@pytest.mark.parametrize(
    ("new", "old", "answer", "reason", "runs"),
    [
        ("PPF", None, "present", None, 3),
        ("P", None, "gone", None, 3),
        ("POUEPUP", None, "gone", None, 7),
        ("PPU", None, "unknown", "undecided", 12),
        ("O", None, "unknown", "undecided", 10),
        ("PE", None, "unknown", "error", 3),
        ("PPI", None, "unknown", "interrupted", 3),
        ("P", "F", "gone", None, 3),
        ("F", "P", "present", None, 1),
        ("P", "P", "unknown", "old-build-passes", 3),
        ("P", "U", "unknown", "undecided", 10),
        ("P", "E", "unknown", "error", 2),
        ("P", "PPF", "gone", None, 5),  # the earlier 3 of 3 do not count
        ("O", "FFB", "gone", None, 3),  # the other finding turns out not to hide this one
        ("o", "B", "unknown", "undecided", 10),
    ],
)
def test_only_failures_and_passes_decide(new, old, answer, reason, runs):
    build = Scripted(new)
    test = verification(build, old and Scripted(old))
    assert (test.run(math.inf, lambda: False), test.answer, build.count) == (
        reason,
        answer,
        runs,
    )


def test_the_first_run_of_each_finding_is_kept(removed):
    test = verification(Scripted("POOUUFFP"), is_measured=lambda counts: counts.tried >= 4)
    test.run(math.inf, lambda: False)
    runs = test.new.summary(test.identity)
    assert (runs.failed, runs.passed, runs.other, runs.unknown) == (2, 2, 2, 2)
    assert [(other.runs, other.report) for other in runs.other_findings] == [(2, "2")]
    assert (runs.report, runs.problem, removed) == ("6", "U: 4", ["1", "3", "5", "7", "8"])


def test_the_chance_of_passes_follows_the_rule_of_succession():
    for tried, passes in itertools.product(range(8), range(30)):
        for failed in range(tried + 1):
            steps = ((tried - failed + 1 + run) / (tried + 2 + run) for run in range(passes))
            assert chance_of_passes(Counts(failed, tried), passes) == pytest.approx(
                math.prod(steps)
            )


def decide(earlier, rate, generator, runs_max):
    decision = Decision(earlier)
    while not decision.is_finished and len(decision.outcomes) < runs_max:
        decision.add("failed" if generator.random() < rate else "passed")
    return decision


@pytest.mark.parametrize("runs_before", [0, 1, 3, 40])
def test_an_unfixed_bug_is_rarely_gone_after_a_verification_before_the_fix(runs_before):
    """The first verification stops at a failure, and is not saved if its time runs out before."""
    generator = random.Random(runs_before)
    answers = []
    while len(answers) < 2000:
        rate = generator.random()
        if generator.random() > rate:
            continue  # the test was selected because it failed once
        before = decide(Counts(), rate, generator, runs_before)
        earlier = before.counts if before.answer == "present" else Counts()
        answers.append(decide(earlier, rate, generator, 60).answer)
    assert answers.count("gone") <= 0.05 * len(answers)


def test_alternating_builds_rarely_differ_by_chance_although_each_run_is_a_decision():
    generator = random.Random(1)

    def answers(rates):
        for new, old in rates:
            test = verification(Drawn(new, generator), Drawn(old, generator), earlier=(0, 0))
            test.run(math.inf, lambda: False)
            yield test.answer

    rates = [generator.uniform(0.1, 1) for _ in range(600)]
    assert list(answers(zip(rates, rates, strict=True))).count("gone") <= 0.05 * len(rates)
    assert set(answers([(0, 0.5)] * 30)) == {"gone"}
