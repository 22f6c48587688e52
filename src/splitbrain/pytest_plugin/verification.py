"""The ``splitbrain_verify`` fixture, which applies the rule of ``splitbrain verify`` to a test."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

import msgspec
import pytest

from splitbrain.results.findings.confidence import CONFIDENCE, Counts
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.decision import UNDECIDED_MAX, Decision
from splitbrain.results.findings.identity import Identity
from splitbrain.runner.result import WatchedResult


class Verifier:
    """Repeats a test for one test function.

    Args:
        run: performs a run, given its settings and a number to add to a fixed seed.
        describe: returns the printed verdict of a run.
        skips_unknown: whether the test is skipped if its runs are unknown, instead of failing.
    """

    def __init__(
        self,
        run: Callable[[Mapping[str, Any], int], WatchedResult],
        describe: Callable[[WatchedResult], str],
        *,
        skips_unknown: bool,
    ) -> None:
        self._run = run
        self._describe = describe
        self._skips_unknown = skips_unknown

    def __call__(
        self,
        workload: Any,
        /,
        *,
        symptoms: Sequence[str] = (),
        effects: Sequence[str] = (),
        beside: Sequence[str] = (),
        failure_rate: tuple[int, int] = (0, 0),
        confidence: float = CONFIDENCE,
        passes: int = 0,
        **settings: Any,
    ) -> None:
        """Fail if a run shows the finding, and return once enough runs have passed.

        Args:
            symptoms, effects, beside: the finding's ``Identity``. Without symptoms, any failure counts.
            failure_rate: how many of how many runs failed while the system had the bug.
            passes: a fixed number of runs that must pass, regardless of the failure rate.
            **settings: as for ``splitbrain_run``.
        """
        __tracebackhide__ = True
        names = {"symptoms": symptoms, "effects": effects, "beside": beside}
        identity = _checked("symptoms, effects or beside", names, Identity)
        failed, tried = _checked("failure_rate", failure_rate, tuple[int, int])
        if not (0 <= failed <= tried and 0.5 <= _checked("confidence", confidence, float) < 1):
            pytest.fail(
                f"splitbrain: invalid failure_rate {failure_rate!r} or confidence {confidence!r}: "
                "expected (failed runs, all runs), and a number from 0.5 to below 1",
                pytrace=False,
            )
        passes = _checked("passes", passes, Annotated[int, msgspec.Meta(ge=0)])
        decision = Decision(Counts(failed, tried), confidence, passes=passes)
        seed_offset = 0
        while not decision.is_finished:
            run = self._run({**settings, "workload": workload}, seed_offset)
            damages = damages_of(run.result, run.history if run.invalid else ())
            sought = Identity.of(damages[0]) if damages and not symptoms else identity
            outcome = sought.outcome(run.result, damages)
            if damage := sought.find(damages):
                is_first = damage is damages[0]
                note = f"splitbrain: {damage.symptoms[0]} occurred, beside this finding:\n"
                pytest.fail(f"{'' if is_first else note}{self._describe(run)}", pytrace=False)
            # Any change may shift the schedule of a simulation, so its own seed proves nothing.
            if seed_offset or not run.spec.is_simulated:
                decision.add(outcome)
            seed_offset += run.spec.is_simulated
        if decision.answer != "gone":
            self._give_up(decision, run)

    def _give_up(self, decision: Decision, last: WatchedResult) -> None:
        __tracebackhide__ = True
        latest = Counter(decision.outcomes[-UNDECIDED_MAX:])
        message = (
            f"splitbrain: cannot tell whether the bug is gone: of the last {UNDECIDED_MAX} runs, "
            f"{latest['other']} showed another finding and {latest['unknown']} were unknown\n"
            f"{self._describe(last)}"
        )
        if latest["other"] or self._skips_unknown:
            pytest.skip(message)
        pytest.fail(message, pytrace=False)


def _checked(name: str, value: object, kind: Any) -> Any:
    __tracebackhide__ = True
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        pytest.fail(f"splitbrain: invalid value for {name}: {error}", pytrace=False)
