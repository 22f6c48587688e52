"""One repetition of a test, and the interface of the builds that perform them."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.checkers.verdict import Result
from splitbrain.results.findings.damage import Damage
from splitbrain.results.findings.identity import Identity, Outcome


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """A finished repetition.

    Attributes:
        sentence: the headline of the finding if it has occurred, and otherwise that of the verdict.
        may_be_cut_short: whether a failure may have ended it early, so that it cannot pass.
        has_same_seed: whether it is a simulation with the finding's own seed. That seed was selected
            because it fails, and any change may shift its schedule, so it says nothing about a rate.
        is_obsolete: whether its fault or order belongs to calls that the build no longer makes.
    """

    directory: Path
    result: Result
    sentence: str
    damages: tuple[Damage, ...] = ()
    may_be_cut_short: bool = False
    has_same_seed: bool = False
    is_obsolete: bool = False

    def outcome(self, identity: Identity) -> Outcome:
        outcome = identity.outcome(self.result, self.damages)
        if outcome == "passed" and self.may_be_cut_short:
            return "other" if self.damages else "unknown"
        return outcome


class Build(Protocol):
    """A version of the system, on which the test can be repeated."""

    def repeat(self, identity: Identity) -> Trial:
        """Run the test once.

        Raises:
            KeyboardInterrupt: a signal has ended the run.
            SplitbrainError: the run produced no verdict.
        """

    def report(self, trial: Trial) -> Path:
        """Return the path of a trial's report, after writing it if necessary."""
