"""The state of a drill, as plain data from which every output is generated.

A drill is a matrix of scenarios. A scenario is one workload against one system under one nemesis,
run once for each of its seeds. The runner keeps one ``DrillRecord`` and writes all outputs from it
after each scenario, so a drill that is killed keeps its results so far.

    >>> run = RunRecord(seed=7, verdict="invalid", exit_code=1, sentence="INVALID: ...")
    >>> scenario = ScenarioRecord(name="stale", expect="invalid", status="passed", runs=(run,))
    >>> DrillRecord(name="smoke", scenarios=(scenario,)).counts()["passed"]
    1
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import StrEnum
from typing import Literal

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.results.provenance import Build
from splitbrain.results.runs import CiJob

Expect = Literal["valid", "invalid", "unknown"]
Status = Literal["passed", "failed", "unknown", "error", "skipped", "pending", "running"]
STATUSES: tuple[Status, ...] = (
    "failed", "error", "unknown", "running", "pending", "skipped", "passed",
)  # fmt: skip
"""The statuses of a scenario, worst first.

    failed   a verdict was unexpected, or an acceptance limit was not met
    error    the test could not be run
    unknown  a run was undecided, although a definite verdict was expected
    running  in progress
    pending  not started yet
    skipped  not run; ``ScenarioRecord.why`` has the reason
    passed   everything was as expected
"""


class SkipCause(StrEnum):
    """Why seeds were not run. Stored drills and experiments have it as ``CAUSE[: DETAIL]``."""

    ANOTHER_SHARD = "another shard"
    DEADLINE = "deadline"
    INTERRUPTED = "interrupted"


def why_text(cause: str, detail: str) -> str:
    """Return the ``why`` of a scenario. Its form is frozen, but the detail may be reworded."""
    return f"{cause}: {detail}"


def skip_cause(why: str) -> SkipCause | None:
    """Return the cause in the ``why`` of a scenario, if it has one."""
    code, _, _ = why.partition(": ")
    return next((cause for cause in SkipCause if cause == code), None)


class RunRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One run of a scenario.

    Attributes:
        seed: the seed of the run.
        verdict: the verdict, or ``error`` if the test could not be run or checked.
        exit_code: the exit code that ``splitbrain run`` would have returned.
        sentence: the first line of the verdict, or the error message.
        details: the remaining lines of the verdict: the evidence and the totals.
        reason: the reason for an unknown verdict (``vacuous``, ``no-effect``, ...), or the class of
            an error.
        missed: one message for each acceptance limit that was not met.
        kinds: the distinct kinds of the anomalies found.
        figures: measurements by name. A drill has ``lost`` (acknowledged operations lost),
            ``recovery_s`` (longest time from a heal to the next success), ``outage_s`` (longest
            time without a success) and ``availability`` (fraction of seconds with a success). An
            experiment has the figures by which it compares its arms.
        directory: the run directory, or empty if there is none.
        seconds: the wall-clock duration of the run.
        again: the command that repeats the run.
        repeated: whether it was run first because this seed failed in an earlier drill.
    """

    seed: int
    verdict: Verdict | Literal["error"]
    exit_code: int
    sentence: str
    details: tuple[str, ...] = ()
    reason: str | None = None
    missed: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    figures: Mapping[str, float] = {}
    operations: int = 0
    directory: str = ""
    seconds: float = 0.0
    again: str = ""
    repeated: bool = False


class ScenarioRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One scenario of a drill, and its results.

    Attributes:
        name: unique within the drill.
        line: its line number in the drill file; 0 if unknown.
        status: the worst status of its runs.
        why: the reason why runs were skipped: another shard, the deadline, an interruption, or a
            missing dependency and how to install it.
        missing: whether it was skipped because a dependency is not installed.
    """

    name: str
    line: int = 0
    workload: str = ""
    system: str = ""
    substrate: str = ""
    nemesis: tuple[str, ...] = ()
    bugs: tuple[str, ...] = ()
    expect: Expect = "valid"
    status: Status = "pending"
    why: str = ""
    missing: bool = False
    runs: tuple[RunRecord, ...] = ()

    @property
    def seconds(self) -> float:
        """The total wall-clock time of the scenario's runs."""
        return sum(run.seconds for run in self.runs)


class DrillRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A drill and its results.

    Attributes:
        name: the name of the drill.
        file: the drill's TOML file.
        directory: the directory of its outputs, which also contains its run directories.
        started: the start time in UTC, in ISO 8601 format.
        command: the command line that reruns the drill.
        shard: the shard, such as ``2/4``, or empty if the drill is not sharded.
        unknown_fails: whether undecided scenarios make the drill fail.
        finished: false while the drill is running, or if it was killed.
        ci: the CI job that runs the drill.
        recorded_by: the version of splitbrain that ran the drill; null or absent before 0.2.0.
    """

    name: str
    file: str = ""
    directory: str = ""
    started: str = ""
    command: str = ""
    shard: str = ""
    unknown_fails: bool = True
    finished: bool = False
    scenarios: tuple[ScenarioRecord, ...] = ()
    ci: CiJob | None = None
    recorded_by: Build | None = None

    def counts(self) -> Mapping[Status, int]:
        tally = Counter(scenario.status for scenario in self.scenarios)
        return {status: tally[status] for status in STATUSES}

    @property
    def seconds(self) -> float:
        """The total wall-clock time of all runs."""
        return sum(scenario.seconds for scenario in self.scenarios)
