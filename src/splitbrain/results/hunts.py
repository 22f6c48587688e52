"""The findings of hunts, as stored in ``hunt.json``, and related ``--json`` outputs."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

from splitbrain.checkers import kinds as anomaly_kinds
from splitbrain.checkers.runs.plays import NO_NEW_CALL
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import masked
from splitbrain.results.findings.diagnosis import Diagnosis
from splitbrain.results.findings.identity import Identity
from splitbrain.results.provenance import Build
from splitbrain.results.stored_result import Suspect

NOT_REACHED = "not reached before the hunt ended"


class Shrunk(msgspec.Struct, frozen=True, kw_only=True):
    """A test that has been shrunk, and its size.

    Attributes:
        spec: the spec that reproduces it.
        faults: the number of faults it injects.
        nodes: the number of nodes.
        operations: the number of client operations, including the final phase.
        tries: the number of tests that were run while shrinking.
        seconds: the total time of those tests; CPU time if they were simulated.
    """

    spec: TestSpec
    faults: int
    nodes: int
    operations: int
    tries: int
    seconds: float


class Cause(msgspec.Struct, frozen=True, omit_defaults=True, order=True):
    """The kind of a failure, and where it was found.

    Attributes:
        detail: for a crash, its message with the numbers removed.
    """

    kind: str
    checker: str
    workload: str
    detail: str = ""

    def __str__(self) -> str:
        detail = f" ({self.detail})" if self.detail else ""
        return f"{self.kind}{detail} in {self.workload}"


class FailedRun(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One of the runs that showed a finding.

    Attributes:
        seed: the seed of the run.
        sequence: the fault sequence that was played when the failure became visible, if any.
        faults: the kinds of faults in the run, if there is no such sequence.
        suspect: the only node on which the failure was observed, if there is one.
        directory: the directory with the run's report. A simulated run usually has none.
        command: the command that repeats the run, and writes its report.
    """

    seed: int
    sequence: str = ""
    faults: tuple[str, ...] = ()
    suspect: Suspect | None = None
    directory: str = ""
    command: str = ""

    @property
    def title(self) -> str:
        faults = f"faults {', '.join(self.faults)}" if self.faults else "no faults"
        text = f"sequence {self.sequence}" if self.sequence else faults
        return f"{text}: {self.suspect}" if self.suspect else text


class Finding(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The failures that show one bug.

    Attributes:
        cause: the kind of the first of them.
        spec: the spec that reproduces the failure.
        kinds: the kinds of all anomalies in that run. The others may be separate findings.
        sentence: the first line of the verdict, for this finding's kind of anomaly.
        details: the remaining lines of the verdict: the evidence and the totals.
        digest: the SHA-256 of the run's history.
        runs: the number of runs that showed the finding, apart from repetitions.
        after_s: the total CPU time that hunts had used when it was found.
        identical: whether a rerun produced the same history.
        small: the run after shrinking.
        directory: the directory of the run that has the report.
        command: the command that repeats that run, with all its settings as flags. The short
            form is `splitbrain run DIRECTORY`.
        test: the pytest file that reproduces the shrunk run.
        first_seen: the date on which it was found.
        last_seen: the date on which it was last run.
        gone: the date on which its run stopped failing, or empty if it still fails.
        kind_id: the kind of anomaly, which is the same for all names that checkers have for it. It
            is empty for other failures, and for the findings of earlier versions.
        confirmation: in the findings of earlier versions, whether repeating only some plays of the
            failed run reproduced the failure.
        suspect: the only node on which the failure in `details` was observed, if there is one.
        examples: one run for each fault sequence or set of faults that led to such a failure, up
            to 12.
        id: the name by which `verify`, `shrink`, `known` and `export` accept the finding.
        signature: the symptoms by which other runs are recognized as this finding.
        own_signature: if other findings were merged into it, the symptoms of its own test. Those
            findings keep their own tests.
        workloads: the workloads in which it occurred.
        steps: the first lines of the evidence.
        rate: how often its test failed again. This omits the first failure, and the runs that had
            no verdict or only another finding.
        diagnosis: what the experiments of shrinking have shown about the cause.
        passes: how many runs of its test have passed in later hunts since it last failed.
        recurrences: how often it occurred again after its test had stopped failing.
        merged_into: the ID of the finding that this one has turned out to belong to.
        known: whether the file of known findings covers all of this hunt's failures in it.
    """

    cause: Cause
    spec: TestSpec
    kinds: tuple[str, ...] = ()
    sentence: str = ""
    details: tuple[str, ...] = ()
    digest: str = ""
    runs: int = 1
    after_s: float = 0.0
    identical: bool = False
    small: Shrunk | None = None
    directory: str = ""
    command: str = ""
    test: str = ""
    first_seen: str = ""
    last_seen: str = ""
    gone: str = ""
    kind_id: str = ""
    confirmation: str = ""
    suspect: Suspect | None = None
    examples: tuple[FailedRun, ...] = ()
    id: str = ""
    signature: Identity | None = None
    workloads: tuple[str, ...] = ()
    steps: tuple[str, ...] = ()
    rate: Counts = Counts()
    diagnosis: Diagnosis | None = None
    passes: int = 0
    recurrences: int = 0
    merged_into: str = ""
    known: bool = False
    own_signature: Identity | None = None

    @property
    def is_open(self) -> bool:
        """Whether it still fails, and has not become part of another finding."""
        return not (self.gone or self.merged_into)

    @property
    def symptom(self) -> str:
        """The symptom of its first failure."""
        message = masked(self.cause.detail)
        return f"{self.identity}: {message}" if message else self.identity

    @property
    def pattern(self) -> Identity:
        """``signature``, or else the one that the cause implies."""
        return self.signature or Identity(symptoms=(self.symptom,))

    @property
    def own_part(self) -> Finding:
        """This finding without the symptoms of those that were merged into it."""
        return msgspec.structs.replace(self, signature=self.own_signature or self.signature)

    @property
    def key(self) -> str:
        """``id``, or else a provisional one for a failure that has not become a finding yet."""
        return self.id or self.default_id(with_workload=True)

    def default_id(self, *, with_workload: bool) -> str:
        """Return an ID such as ``etcd-lost-write``. A message becomes a short hash."""
        words = [*(self.spec.bugs or (self.spec.system,))]
        if with_workload:
            words.append(self.cause.workload)
        words.append(self.identity)
        if self.cause.detail:
            message = self.cause.detail.encode(errors="replace")
            words.append(hashlib.sha256(message).hexdigest()[:4])
        return re.sub(r"[\W_]+", "-", " ".join(words).lower()).strip("-")

    @property
    def identity(self) -> str:
        """``kind_id``, or else the closest value that the cause provides."""
        return self.kind_id or anomaly_kinds.kind_id(self.cause.kind)

    @property
    def kind(self) -> str:
        """The checker's name for the anomaly, unless that name usually means another kind."""
        is_usual = self.identity == anomaly_kinds.kind_id(self.cause.kind)
        return self.cause.kind if is_usual else self.identity

    @property
    def short_command(self) -> str:
        """A command that reads the settings from the run's directory, if the finding has one."""
        if not self.directory:
            return self.command
        return shlex.join(("splitbrain", "run", self.directory))


class PlaceCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """A coverage point (a rare state of the system), and how many runs have reached it.

    Attributes:
        prevented: the reason why no run is expected to reach it; usually empty.
    """

    name: str
    description: str
    prevented: str
    runs: int

    @property
    def is_missed(self) -> bool:
        """Whether the point is reachable but no run has reached it."""
        return not (self.runs or self.prevented)


class Lead(msgspec.Struct, frozen=True):
    """Something suspicious that a fault sequence has observed. It does not affect the exit code.

    Attributes:
        text: the observation.
        command: repeats the run.
    """

    text: str
    command: str


def distinct_leads(leads: Iterable[Lead]) -> tuple[Lead, ...]:
    """Keep the first of the leads that differ only in their numbers."""
    by_text: dict[str, Lead] = {}
    for lead in leads:
        by_text.setdefault(re.sub(r"[\d.]+", "", lead.text), lead)
    return tuple(by_text.values())


class SequenceTally(msgspec.Struct, frozen=True, kw_only=True):
    """The plays of one fault sequence.

    Attributes:
        counted: the number of plays that reached all their states, and whose faults took effect.
        problems: the number of the other plays, by the reason why they did not count.
        crash_points: the disk calls at which the plays crashed a node, in order. The entry `none`
            means that a node made no call that was still untried.
        leads: the suspicious observations of the plays, such as a leak.
    """

    counted: int = 0
    problems: Mapping[str, int] = {}
    crash_points: tuple[str, ...] = ()
    leads: tuple[Lead, ...] = ()

    @property
    def plays(self) -> int:
        """The number of all plays, whether or not they counted."""
        return self.counted + sum(self.problems.values())

    @property
    def distinct_crash_points(self) -> tuple[str, ...]:
        return tuple(
            point for point in dict.fromkeys(self.crash_points) if point != NO_NEW_CALL
        )

    def __add__(self, newer: SequenceTally) -> SequenceTally:
        return SequenceTally(
            counted=self.counted + newer.counted,
            problems=dict(Counter(self.problems) + Counter(newer.problems)),
            crash_points=self.crash_points + newer.crash_points,
            leads=distinct_leads(self.leads + newer.leads),
        )


def by_reason(reasons: Mapping[str, str]) -> dict[str, list[str]]:
    """Group names by their reason.

    >>> by_reason({"kill": "a", "power": "b", "pause": "a"})
    {'a': ['kill', 'pause'], 'b': ['power']}
    """
    groups: dict[str, list[str]] = {}
    for name, reason in reasons.items():
        groups.setdefault(reason, []).append(name)
    return groups


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of the hunt for one seeded bug.

    Attributes:
        bug: the bug's name.
        status: `found`, `missed` (not found within its time limit) or `open` (not found yet, but
            time remains).
        processor_s: the CPU time until the first failing run, or the total so far if no run failed.
        runs: the number of runs.
        finding: the first failing run.
    """

    bug: str
    status: Literal["found", "missed", "open"]
    processor_s: float
    runs: int
    finding: Finding | None = None


class HuntOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``hunt --json``.

    Attributes:
        exit: the exit code.
        seed: the seed of the hunt.
        seconds: the wall-clock duration of the hunt.
        interrupted: whether the user stopped it early.
        runs: the number of runs that were checked.
        simulated_seconds: the total length of all runs, in simulated time (real time on real
            nodes).
        processor_seconds: the CPU time of all runs, including that of their local nodes.
        undecided: the number of undecided runs, by reason. The key ``an error that did not recur``
            counts each error that needed confirmation, whatever the outcome.
        places: the number of runs that reached each coverage point.
        never_reached: the coverage points that no hunt in this directory has reached.
        findings: one entry for each bug, starting with the most harmful. They include those of
            earlier hunts that were rerun.
        directory: the directory in which hunts store their state.
        substrate: where the nodes ran.
        faults: the number of faults that were injected.
        nondeterminism: how two runs of a simulated Python program with the same seed differed;
            usually empty.
        unsupported: the error that ended the hunt, if a Python program could not be simulated;
            usually empty.
        tried: the number of runs with each value of `workloads`, `faults`, `nodes`, `systems` and
            `substrates`. Runs without faults are counted under the fault `none`.
        sequences: the plays and the crash points of each fault sequence that was played.
        left_out: for `workloads`, `faults` and `sequences`, the reason why each was not tried.
            `faults with VOCABULARY` has the faults that struck only under other vocabularies.
        recorded_by: the version of splitbrain that ran the hunt; null or absent before 0.2.0.
        client_crashes: the number of runs in which a native library in a client crashed, by the
            description of the crash.
        failovers: the number of leader changes, less one for each leader transfer. It is counted
            only on real nodes, and not for minitikv, stacks or sharded systems.
        no_faults: if the hunt should have injected faults, but completed no run in which one took
            effect, the reason and the remedy; usually empty.
        unsettled: the IDs of earlier findings that did not occur, but whose tests have not passed
            often enough to count as gone.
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
    substrate: str = "sim"
    faults: int = 0
    nondeterminism: str = ""
    unsupported: str = ""
    tried: Mapping[str, Mapping[str, int]] = {}
    sequences: Mapping[str, SequenceTally] = {}
    left_out: Mapping[str, Mapping[str, str]] = {}
    recorded_by: Build | None = None
    client_crashes: Mapping[str, int] = {}
    failovers: int = 0
    no_faults: str = ""
    unsettled: tuple[str, ...] = ()


class SelftestOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``selftest --json``.

    Attributes:
        exit: the exit code.
        bugs: the progress of the hunt for each seeded bug.
    """

    exit: int
    bugs: tuple[Trial, ...]


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """The first event at which two histories differ.

    Attributes:
        index: the index of the event.
        stored: its line in the stored history.jsonl, or null if that history has ended.
        repeated: its line in the replayed history, or null if that history has ended.
        why: the likely cause of the difference.
    """

    index: int
    stored: str | None
    repeated: str | None
    why: str


class ReplayOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of ``replay --json``.

    Attributes:
        outcome: whether the histories are the same. On real nodes, only the verdicts are compared.
        events: the number of events compared; 0 on real nodes.
        difference: the first difference; null if the histories are the same, and on real nodes.
        before: on real nodes, the verdict and anomaly kinds of the stored run.
        now: on real nodes, the verdict and anomaly kinds of the replay.
        partial: the reason why only part of the history was compared; usually empty.
        run: on real nodes, the directory of the new run.
        reworded: whether the histories are the same except for the wording of messages.
    """

    outcome: Literal["same", "different"]
    events: int = 0
    difference: Difference | None = None
    before: str = ""
    now: str = ""
    partial: str = ""
    run: str | msgspec.UnsetType = msgspec.UNSET
    reworded: bool = False
