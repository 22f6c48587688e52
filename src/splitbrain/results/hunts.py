"""What hunts find, and what they print for other programs: plain data, kept in ``hunt.json``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from splitbrain.contracts.spec import TestSpec


class Shrunk(msgspec.Struct, frozen=True, kw_only=True):
    """A smaller test, and its size.

    Attributes:
        spec: repeats it.
        faults: how many faults it injects.
        nodes: how many it has.
        operations: how many its clients carry out, with those of the final phase.
        tries: how many tests were run to find it.
        seconds: for all of them: of processor time if they were simulated.
    """

    spec: TestSpec
    faults: int
    nodes: int
    operations: int
    tries: int
    seconds: float


class Cause(msgspec.Struct, frozen=True, omit_defaults=True, order=True):
    """What failures have in common.

    Attributes:
        detail: of a crash, its message without numbers.
    """

    kind: str
    checker: str
    workload: str
    detail: str = ""

    def __str__(self) -> str:
        detail = f" ({self.detail})" if self.detail else ""
        return f"{self.kind}{detail} in {self.workload}"


class Finding(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Failures of one cause.

    Attributes:
        cause: what they have in common.
        spec: repeats the first failure.
        kinds: of all anomalies of that run.
        sentence: the verdict in a sentence.
        digest: SHA-256 of its history.
        runs: how many runs have failed so.
        after_s: the processor time that hunts had spent when it came.
        failed: how many runs of that spec failed.
        tried: of so many.
        identical: it was repeated with the same history.
        small: what is left of the run after shrinking.
        directory: of the run that has the report.
        command: runs that again.
        test: the pytest file of the small run.
        first_seen: the day on which it was found.
        last_seen: the day on which it was last run.
        gone: the day on which its run no longer failed; empty while it does.
    """

    cause: Cause
    spec: TestSpec
    kinds: tuple[str, ...] = ()
    sentence: str = ""
    digest: str = ""
    runs: int = 1
    after_s: float = 0.0
    failed: int = 1
    tried: int = 1
    identical: bool = False
    small: Shrunk | None = None
    directory: str = ""
    command: str = ""
    test: str = ""
    first_seen: str = ""
    last_seen: str = ""
    gone: str = ""

    @property
    def key(self) -> str:
        """Identifies the finding in the directory of hunts."""
        return finding_key(self.cause, self.spec)

    @property
    def faults(self) -> tuple[str, ...]:
        """The names of the faults that the small run still needs."""
        scheduled = () if self.small is None else self.small.spec.schedule
        starts = (fault.f for fault in scheduled if fault.f.startswith("start-"))
        return tuple(sorted({name.removeprefix("start-") for name in starts}))


def finding_key(cause: Cause, spec: TestSpec) -> str:
    """The key under which all failures of one system with one cause are grouped."""
    parts = (spec.system, *spec.bugs, cause.workload, cause.checker, cause.kind, cause.detail)
    return "/".join(filter(None, parts))


class PlaceCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """A rare state of the system, and how many runs have reached it.

    Attributes:
        prevented: why no run is expected to; mostly empty.
    """

    name: str
    description: str
    prevented: str
    runs: int

    @property
    def is_missed(self) -> bool:
        """Whether runs could reach it, and none has."""
        return not (self.runs or self.prevented)


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """How the hunt for a bug stands.

    Attributes:
        bug: its name.
        status: missed: not found in the time that it had; open: it has time left.
        processor_s: until the first run that failed; that of all hunts if none did.
        runs: how many there were.
        finding: that run.
    """

    bug: str
    status: Literal["found", "missed", "open"]
    processor_s: float
    runs: int
    finding: Finding | None = None


class HuntOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``hunt --json`` prints.

    Attributes:
        exit: the exit code.
        seed: of the hunt.
        seconds: that it took.
        interrupted: the user ended it early.
        runs: how many were judged.
        simulated_seconds: the length of all runs; on real nodes their time.
        processor_seconds: what they took.
        undecided: how many runs had no verdict, by reason.
        places: rare states of the system, and how many runs reached them.
        never_reached: rare states that no hunt in this directory has reached.
        findings: failures, by cause, with those of earlier hunts that were tried again.
        directory: what hunts know.
    """

    exit: int
    seed: int
    seconds: float
    interrupted: bool
    runs: int
    simulated_seconds: float
    processor_seconds: float
    undecided: Mapping[str, int]
    places: Mapping[str, int]
    never_reached: tuple[str, ...]
    findings: tuple[Finding, ...]
    directory: str


class SelftestOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``selftest --json`` prints.

    Attributes:
        exit: the exit code.
        bugs: how the hunt for each of them stands.
    """

    exit: int
    bugs: tuple[Trial, ...]


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """The first event that differs, as both histories have it; None where a history has ended.

    Attributes:
        index: of the event.
        stored: its line in history.jsonl.
        repeated: the line of this run.
        why: what may be the cause.
    """

    index: int
    stored: str | None
    repeated: str | None
    why: str


class ReplayOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``replay --json`` prints.

    Attributes:
        outcome: whether the history is the same; on real nodes, the verdict.
        events: how many events were compared; 0 on real nodes.
        difference: None if the histories are the same, or on real nodes.
        before: on real nodes, the verdict of the stored run, with the kinds of its anomalies.
        now: that of its repetition.
        partial: why not the whole history was compared; mostly empty.
        run: the new run directory, on real nodes.
    """

    outcome: Literal["same", "different"]
    events: int = 0
    difference: Difference | None = None
    before: str = ""
    now: str = ""
    partial: str = ""
    run: str | msgspec.UnsetType = msgspec.UNSET
