"""Derives a starter check for a lead from what its probes have printed in several attempts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule, Control
from splitbrain.sweeps.states.differences import StateDifference
from splitbrain.sweeps.states.display import is_public
from splitbrain.sweeps.states.leads import AttemptOutcome, Deviation
from splitbrain.sweeps.states.probes import Probe, probes_of
from splitbrain.sweeps.states.starter import (
    ONCE,
    ONCE_OF_TWO,
    TWICE,
    UNTOUCHED,
    Language,
    LegitimateResult,
    Situation,
    StarterCheck,
    starter_check,
)
from splitbrain.sweeps.states.tables import Command

_DIFFERENCES_MAX: Final = 3
_WORDS_MAX: Final = 8
_NOT_FOUND: Final = 127
_SKIPPED: Final = AttemptSchedule(control=Control("skip", 1))


class NoStarterCheck(Exception):
    """The argument is the reason."""


class Derivation:
    """The probes for one lead of a test with a single action.

    Attributes:
        schedule: that of the lead's attempt.
        situations: the attempt that shows each legitimate result.
    """

    def __init__(self, deviation: Deviation) -> None:
        self._worst = deviation.differences[0]
        self.schedule = deviation.outcome.schedule
        self.situations: dict[Situation, AttemptSchedule] = {
            ONCE: NO_FAULTS,
            UNTOUCHED: _SKIPPED,
        }
        self._complete = NO_FAULTS
        if deviation.outcome.doubled:
            self._complete = AttemptSchedule(control=deviation.outcome.schedule.control)
            self.situations = {
                ONCE_OF_TWO: NO_FAULTS,
                TWICE: self._complete,
                UNTOUCHED: _SKIPPED,
            }
        self._missed = _candidates(deviation.differences)
        self._applied = _candidates(deviation.applied)

    @property
    def commands(self) -> list[Command]:
        """What must run in the lead's attempt, and in those of the ``situations``."""
        return [probe.command for probes in (*self._missed, *self._applied) for probe in probes]

    def check(self, language: Language, outcomes: Sequence[AttemptOutcome]) -> StarterCheck:
        """Use the first probe of each difference that is stable, and that shows it.

        Raises:
            NoStarterCheck: there is none.
        """
        chosen: dict[Probe, list[str]] = {}
        for groups, reference in ((self._missed, self._complete), (self._applied, _SKIPPED)):
            for probes in groups:
                for probe in probes:
                    outputs = self._legitimate_outputs(probe, outcomes)
                    if outputs and self._reveals(probe, outcomes, reference):
                        chosen[probe] = outputs
                        break
        if not chosen:
            raise NoStarterCheck(self._obstacle(outcomes))
        results = [
            LegitimateResult(situation, outputs)
            for situation, *outputs in zip(self.situations, *chosen.values(), strict=True)
        ]
        return starter_check(language, list(chosen), results)

    def _legitimate_outputs(
        self, probe: Probe, outcomes: Sequence[AttemptOutcome]
    ) -> list[str]:
        """Return what a probe prints in each situation, if that is stable and may be shown."""
        outputs = []
        for schedule in self.situations.values():
            results = _results(probe, outcomes, schedule)
            if len(results) != 1:
                return []
            ((code, text),) = results
            words = text.split(" ")
            is_shown = all(is_public(word, probe.label) for word in words)
            if code or len(words) > _WORDS_MAX or not is_shown:
                return []
            outputs.append(text)
        return outputs

    def _reveals(
        self, probe: Probe, outcomes: Sequence[AttemptOutcome], reference: AttemptSchedule
    ) -> bool:
        damaged = _results(probe, outcomes, self.schedule)
        usual = _results(probe, outcomes, reference)
        return any(code == 0 for code, _ in damaged - usual)

    def _obstacle(self, outcomes: Sequence[AttemptOutcome]) -> str:
        worst = self._worst
        if worst.table.unit == "call":
            return f"{worst.table.service} keeps no data in files that a check could read"
        if not self._missed:
            return f"splitbrain has no command that reads {worst.table}"
        probe = self._missed[0][0]
        if any(code == _NOT_FOUND for code, _ in _results(probe, outcomes, NO_FAULTS)):
            return f"the client for {worst.table} is not installed"
        return "no query gave stable results that show the difference"


def _candidates(differences: Sequence[StateDifference]) -> list[list[Probe]]:
    groups = [probes_of(each, each.access) for each in differences if each.access]
    return [probes for probes in groups if probes][:_DIFFERENCES_MAX]


def _results(
    probe: Probe, outcomes: Sequence[AttemptOutcome], schedule: AttemptSchedule
) -> set[tuple[int, str]]:
    command = probe.command
    equals = (outcome for outcome in outcomes if outcome.schedule == schedule)
    return {outcome.outputs[command] for outcome in equals if command in outcome.outputs}
