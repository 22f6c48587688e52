"""The parameters of a hunt, and the progress and the result that it reports."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final, Protocol

import msgspec

from splitbrain.campaigns.hunt.outcomes.findings import HARNESS, HuntTotals, open_findings
from splitbrain.results.findings.damage import STUCK
from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.hunt_text import BYPASSED, NODES_UNUSED, PREFIXED
from splitbrain.results.hunts import Finding
from splitbrain.results.verdict_layout import Entry
from splitbrain.runner.checking.evaluation import worst_exit

_DOUBTFUL_REASONS: Final = {
    PREFIXED: "a run failed on a shared cluster, but not again on a new one",
    BYPASSED: "the nodes bypassed a partition, so it tested nothing",
    NODES_UNUSED: "the clients did not use the nodes that got the faults",
    "no-failover": "no node ever replaced an isolated leader, so no failover was tested",
}
"""The headline of a hunt in which even one run was undecided for such a reason."""


class HuntRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a hunt.

    Attributes:
        seconds: the wall-clock time limit.
        processor_s: the CPU time limit, which includes earlier hunts in the same directory.
        seed: determines which configurations are chosen. Each run has its own seed.
        first: stop at the first finding.
        past_errors: with ``first``, continue after a run that fails with a harness error.
        stop_on_anomaly: end each run on real nodes at its first violation, even a repeated one.
        known: the findings that do not make the hunt fail.
    """

    directory: Path
    seconds: float = float("inf")
    processor_s: float = float("inf")
    seed: int = 0
    first: bool = False
    past_errors: bool = False
    shrink: bool = True
    stop_on_anomaly: bool = False
    known: tuple[KnownFinding, ...] = ()


class HuntFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a hunt.

    Attributes:
        places: the number of coverage points reached, including by earlier hunts.
        followed: the findings whose follow-up has not finished.
        faults: the number of faults that were injected.
        kinds: the kind of each finding.
        step: what a follow-up is doing, or else one of the current runs.
    """

    seconds: float
    runs: int
    simulated_s: float
    places: int
    findings: int
    followed: tuple[Finding, ...] = ()
    faults: int = 0
    kinds: tuple[str, ...] = ()
    step: str = ""


class HuntReporter(Protocol):
    """Displays the progress and the findings of a hunt."""

    def progress(self, figures: HuntFigures) -> None:
        """Called several times per second, and before the follow-up of a finding starts."""

    def finding(self, finding: Finding) -> None:
        """Called when a finding's follow-up has finished, or it is gone or has been merged."""

    def complain(self, text: str) -> None:
        """Called with a problem that does not end the hunt, such as a skipped workload."""


class HuntResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a hunt.

    Attributes:
        own: the results of this hunt alone.
        total: the combined results of all hunts in the directory, including this one.
        interrupted: whether the user stopped the hunt early.
        saved: whether all results were written to the directory.
        page: the directory's HTML page, if it was written.
        substrate: where the nodes ran.
        lost_scheduler: whether the hunt ended because the Dask scheduler became unreachable.
        unsupported: the error that ended the hunt, if a program could not be simulated or an
            existing cluster stayed broken.
        nondeterminism: how two runs of a simulated program with one seed differed, if they did.
        left_out: the reason for each workload, fault and sequence that this hunt did not try.
        client_crashes: the number of runs in which a client crashed, by its description.
        unconfirmed: the doubtful failures that the hunt had no time to repeat.
        expects_faults: whether the hunt should have injected faults.
        unsettled: the earlier findings that did not occur, but have not passed often enough.
        known: the keys of the findings that the file of known findings covers.
        limits: what the verdicts of the runs assumed, or left unchecked.
    """

    own: HuntTotals
    total: HuntTotals
    seconds: float
    interrupted: bool
    saved: bool
    page: Path | None = None
    lost_scheduler: bool = False
    substrate: str = "sim"
    unsupported: str = ""
    nondeterminism: str = ""
    left_out: Mapping[str, Mapping[str, str]] = {}
    client_crashes: Mapping[str, int] = {}
    unconfirmed: tuple[Finding, ...] = ()
    expects_faults: bool = False
    unsettled: tuple[Finding, ...] = ()
    known: frozenset[str] = frozenset()
    limits: tuple[Entry, ...] = ()

    @property
    def no_faults(self) -> str:
        """Why a hunt without findings tested no fault although it should have, or ""."""
        if not self.expects_faults or self.own.runs_with_faults or self.findings:
            return ""
        if self.interrupted or self.unsupported or self.lost_scheduler:
            why = "the hunt ended early"
        elif self.own.faults or self.own.undecided:
            why = "see the undecided runs, or raise --minutes"
        else:
            why = "the time ran out first, so raise --minutes"
        return f"no run was completed in which a fault took effect; {why}"

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings that still fail and are not known, starting with the most harmful."""
        return tuple(each for each in open_findings(self.own) if each.key not in self.known)

    @property
    def known_findings(self) -> tuple[Finding, ...]:
        return tuple(each for each in open_findings(self.own) if each.key in self.known)

    @property
    def undecided_runs(self) -> int:
        return sum(tally.runs for tally in self.own.undecided.values())

    @property
    def obstacles(self) -> frozenset[str]:
        """The reasons of the undecided runs that keep the hunt from being valid.

        All reasons count if no run was decided, or none tested a fault. Otherwise, only those count
        that may well hide a bug.
        """
        reasons = frozenset(self.own.undecided)
        if self.undecided_runs == self.own.runs or self.no_faults:
            return reasons
        harmless = {"no-failover"} if self.own.failovers else set()
        return reasons.intersection(_DOUBTFUL_REASONS) - harmless

    @property
    def doubt(self) -> str:
        """Why the hunt is unknown unless it has a finding, or "".

        A driver tends to crash in just those runs in which a fault has an effect.
        """
        if not self.own.runs:
            return "the hunt ended before any run finished"
        if self.unconfirmed:
            return "a run failed, but the hunt ended before it could confirm the failure"
        if self.client_crashes:
            return "a client crashed, which may have hidden a bug"
        for reason, text in _DOUBTFUL_REASONS.items():
            if reason in self.obstacles:
                return text
        if self.undecided_runs == self.own.runs:
            return "no run of the hunt reached a verdict"
        if self.no_faults:
            return "no run was completed in which a fault took effect"
        if self.unsettled:
            return "an earlier finding did not occur, but is not yet shown to be fixed"
        return ""

    @property
    def exit_code(self) -> int:
        """The exit code of the worst run."""
        valid, invalid, unknown, error = 0, 1, 3, 4
        codes = [valid]
        if not self.saved or self.unsupported:
            codes.append(error)
        if self.doubt:
            codes.append(unknown)
        for finding in self.findings:
            if finding.cause.checker == HARNESS:
                codes.append(error)
            elif finding.cause.kind in STUCK:
                codes.append(unknown)
            else:
                codes.append(invalid)
        return worst_exit(codes)
