"""The attempts that confirm leads, and that derive and test their starter checks.

A lead counts only if a repetition of its attempt still differs from the legitimate states after these
have been recorded again. The new recording comes last, so it has every value that a clock has changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.remarks import Reason
from splitbrain.sweeps.searching.controls import ControlAttempts
from splitbrain.sweeps.searching.deciding import decide
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials
from splitbrain.sweeps.settings import LEADS
from splitbrain.sweeps.states.derivation import Derivation, NoStarterCheck
from splitbrain.sweeps.states.leads import AttemptOutcome, Deviation, StateComparison
from splitbrain.sweeps.states.starter import UNTOUCHED, Language, StarterCheck
from splitbrain.sweeps.states.tables import Command

_TRIES: Final = 3
"""How many attempts of a lead are repeated at most, and none more than twice."""
_STARTERS_MAX: Final = 3


class _Failed(Exception):
    """The test itself has failed in one of these attempts."""


@dataclass
class ExaminedLead:
    """The attempts with the same worst difference. The first of them represents the lead.

    Attributes:
        recurrence: how a repetition of that attempt has differed, if one has.
        is_repeated: whether a repetition of any of them has injected its fault and finished.
    """

    deviations: Sequence[Deviation]
    recurrence: Deviation | None
    is_repeated: bool

    @property
    def first(self) -> Deviation:
        return self.deviations[0]

    @property
    def schedule(self) -> AttemptSchedule:
        return self.first.outcome.schedule


class LeadExaminer:
    """Its attempts raise SweepOutOfTime if the time does not suffice.

    Attributes:
        starters: for the attempt of a lead, its tested check, or the reason why it has none.
    """

    def __init__(
        self, trials: SweepTrials, controls: ControlAttempts, language: Language
    ) -> None:
        self._trials = trials
        self._controls = controls
        self._language = language
        self._repeated = set[AttemptSchedule]()
        self._unrepeatable = set[AttemptSchedule]()
        self.starters: dict[AttemptSchedule, StarterCheck | str] = {}

    def leads(self, comparison: StateComparison) -> list[ExaminedLead]:
        """Return all leads, including those that have not recurred."""
        groups = comparison.leads()
        deviations = [each for group in groups for each in group]
        leads = []
        for group in groups:
            repeated = [each for each in group if each.outcome.schedule in self._repeated]
            pairs = (
                (one, other)
                for one in repeated
                for other in deviations
                if other is not one
                and other.outcome.schedule == one.outcome.schedule
                and one.resembles(other)
            )
            first, recurrence = next(pairs, (group[0], None))
            others = [each for each in group if each is not first]
            leads.append(ExaminedLead([first, *others], recurrence, bool(repeated)))
        return leads

    def examine(self) -> Attempts[None]:
        trials = self._trials
        if not (trials.settings.compare and trials.has_states) or trials.findings.failure:
            return
        self._report_uncompared()
        try:
            leads = yield from self._confirm()
            if leads and LEADS in trials.settings.fail_on:
                trials.findings.confirmed_lead = leads[0].schedule
            if trials.only is None:
                yield from self._derive_checks(leads)
        except _Failed:
            return

    def _report_uncompared(self) -> None:
        """If a lead would fail the test, its absence counts only where the data was compared."""
        trials = self._trials
        if LEADS not in trials.settings.fail_on:
            return
        for name, text in trials.comparison().uncompared().items():
            advice = f"assert that data in a check, and add '{name}' to dismiss (--dismiss)"
            reason = Reason("vacuous", f"splitbrain could not compare {text}", advice)
            trials.findings.gaps.append(reason)

    def _confirm(self) -> Attempts[list[ExaminedLead]]:
        """A new recording first dispels most differences that a clock or chance has caused.

        That cannot save an attempt if there is only one lead, and it is not about a value.
        """
        leads = self.leads(self._trials.comparison())
        if len(leads) > 1 or any(lead.first.differences[0].fields for lead in leads):
            yield from self._record_references(leads)
        while True:
            comparison = self._trials.comparison()
            leads = self.leads(comparison)
            pending = [
                lead
                for lead in leads
                if not lead.is_repeated and lead.schedule not in self._unrepeatable
            ]
            if not pending:
                return [lead for lead in leads if lead.recurrence]
            commands = _commands_of(self._derivations(pending))
            repeated = set[AttemptSchedule]()
            for lead in pending:
                repeated |= yield from self._repeat(lead, comparison, commands)
            yield from self._record_references(pending)
            self._repeated |= repeated
            self._unrepeatable |= {lead.schedule for lead in pending} - repeated

    def _repeat(
        self, lead: ExaminedLead, comparison: StateComparison, commands: Sequence[Command]
    ) -> Attempts[set[AttemptSchedule]]:
        """Repeat the lead's attempts until one differs again, and return those that were repeated.

        An attempt whose fault misses its call is no evidence against the lead.
        """
        firsts: dict[AttemptSchedule, Deviation] = {}
        for deviation in lead.deviations:
            firsts.setdefault(deviation.outcome.schedule, deviation)
        repeated = set()
        for schedule in [*firsts, *firsts][:_TRIES]:
            outcome = yield from self._make(schedule, commands)
            if outcome is None:
                continue
            repeated.add(schedule)
            again = comparison.deviation(outcome)
            if again and firsts[schedule].resembles(again):
                break
        return repeated

    def _record_references(self, leads: Sequence[ExaminedLead]) -> Attempts[None]:
        commands = _commands_of(self._derivations(leads))
        references = (each for lead in leads for each in lead.first.references)
        for schedule in dict.fromkeys(references):
            yield from self._make(schedule, commands)

    def _derivations(self, leads: Iterable[ExaminedLead]) -> list[Derivation]:
        """Prepare the checks of the most harmful leads. All partial effects count as one lead."""
        if self._trials.only is not None or not self._trials.habits.has_single_action:
            return []
        kinds: dict[object, Deviation] = {}
        for lead in filter(self._needs_check, leads):
            is_partial = lead.first.differences[0].harm == "partial"
            kinds.setdefault("partial" if is_partial else lead.schedule, lead.first)
        return [Derivation(deviation) for deviation in kinds.values()][:_STARTERS_MAX]

    def _needs_check(self, lead: ExaminedLead) -> bool:
        """A leftover is rarely a bug, so it does not prolong a sweep that already has a check."""
        is_leftover = lead.first.differences[0].harm == "leftover"
        is_strict = bool(self._trials.settings.fail_on)
        return not (is_leftover and self._trials.findings.has_check) or is_strict

    def _derive_checks(self, leads: Sequence[ExaminedLead]) -> Attempts[None]:
        derivations = self._derivations(leads)
        for lead in leads[:1]:
            if not self._trials.habits.has_single_action:
                self.starters[lead.schedule] = "the test has several actions"
            elif not self._needs_check(lead):
                self.starters[lead.schedule] = "a leftover gets one only with fail_on"
        for derivation in derivations:
            self.starters[derivation.schedule] = "the time ran out"
        needed: dict[AttemptSchedule, list[Derivation]] = {}
        for derivation in derivations:
            for schedule in (*derivation.situations.values(), derivation.schedule):
                needed.setdefault(schedule, []).append(derivation)
        for schedule, users in needed.items():
            commands = _commands_of(users)
            equals = [each for each in self._trials.outcomes if each.schedule == schedule]
            if any(all(command not in each.outputs for each in equals) for command in commands):
                yield from self._make(schedule, commands)
        checks = {}
        for derivation in derivations:
            try:
                checks[derivation] = derivation.check(self._language, self._trials.outcomes)
            except NoStarterCheck as error:
                self.starters[derivation.schedule] = str(error)
        yield from self._test_checks(checks)

    def _test_checks(self, checks: dict[Derivation, StarterCheck]) -> Attempts[None]:
        """Offer a check only if it passes without faults, and fails at its lead's attempt."""
        commands = [check.command for check in checks.values()]
        faultless: dict[AttemptSchedule, AttemptOutcome | None] = {}
        for derivation, check in checks.items():
            schedules = [
                schedule
                for situation, schedule in derivation.situations.items()
                if situation is not UNTOUCHED
            ]
            for schedule in schedules:
                if schedule not in faultless:
                    faultless[schedule] = yield from self._make(schedule, commands)
            starter: StarterCheck | str = check
            if any(_exit_code(faultless[schedule], check) != 0 for schedule in schedules):
                starter = "the derived one failed without faults"
            else:
                outcome = yield from self._make(derivation.schedule, [check.command])
                if _exit_code(outcome, check) != 1:
                    starter = "the derived one did not fail at the lead's attempt"
            self.starters[derivation.schedule] = starter

    def _make(
        self, schedule: AttemptSchedule, commands: Sequence[Command]
    ) -> Attempts[AttemptOutcome | None]:
        """A tracer may have caused a lead, so its repetitions use none."""
        trials = self._trials
        if schedule.control:
            trace = yield from self._controls.make(schedule, commands)
            return trace.outcome if trace else None
        request = NextAttempt(schedule, "retry", is_traced=False, commands=commands)
        if schedule == NO_FAULTS:
            request = NextAttempt(schedule, "recording", commands=commands)
        passed = yield from decide(trials, request)
        if trials.findings.failure:
            raise _Failed
        return passed.outcome if passed else None


def _commands_of(derivations: Iterable[Derivation]) -> list[Command]:
    return list(dict.fromkeys(command for each in derivations for command in each.commands))


def _exit_code(outcome: AttemptOutcome | None, check: StarterCheck) -> int | None:
    if outcome is None or check.command not in outcome.outputs:
        return None
    code, _ = outcome.outputs[check.command]
    return code
