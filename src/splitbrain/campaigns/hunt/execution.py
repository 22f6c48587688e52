"""A whole hunt: gives worlds to workers and follows up failures until the time is over.

    a world's run --fails, the first of its cause--> run again with a report --simulated--> shrunk

Follow-ups have priority over new worlds.  When the time is over, no world begins any more, and
follow-ups have a short while to end.  Findings of earlier hunts are tried first.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.configurations import Choice, Steering, Target
from splitbrain.campaigns.hunt.dask_workers import DaskWorkers
from splitbrain.campaigns.hunt.findings import (
    HARNESS,
    STUCK,
    Knowledge,
    Tally,
    finding_of,
    is_violation,
)
from splitbrain.campaigns.hunt.records import Records, write_page
from splitbrain.campaigns.hunt.tasks import (
    LocalWorkers,
    OneByOne,
    Reply,
    Report,
    Run,
    Shrink,
    Task,
    Workers,
    command_of,
)
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.evaluation import worst_exit
from splitbrain.runner.pool import jobs_here
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_POLL_S = 0.2
_SAVE_S = 10.0
_GRACE_S = 20.0
"""Follow-ups may last this much longer than the hunt."""
_SHRINK_S = 300.0
_RECOVERY_LIMIT_S = 120
"""A cluster that does not serve again after this time is stuck, not slow."""
_REAL_TRIES = 5
"""A failing spec is run so often on real nodes; in simulation two runs show whether it repeats."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What the user requests.

    Attributes:
        seconds: the time limit of the hunt.
        processor_s: a limit on processor time, including that of earlier hunts in this directory.
        seed: decides which worlds are chosen; each run has a seed of its own.
        first: end with the first finding.
        past_errors: with ``first``, a run that broke does not end the hunt.
    """

    directory: Path
    seconds: float = float("inf")
    processor_s: float = float("inf")
    seed: int = 0
    first: bool = False
    past_errors: bool = False
    shrink: bool = True


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a hunt.

    Attributes:
        places: how many were reached, by earlier hunts too.
        followed: how many findings are being repeated or shrunk.
    """

    seconds: float
    runs: int
    simulated_s: float
    places: int
    findings: int
    followed: int = 0


class Reporter(Protocol):
    """Shows the user a hunt."""

    def progress(self, figures: Figures) -> None:
        """Called some times a second."""

    def finding(self, finding: Finding) -> None:
        """Called once for each cause, when it has been followed up."""

    def complain(self, text: str) -> None:
        """Called if the directory cannot be written."""


class HuntResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a hunt.

    Attributes:
        own: what this hunt has learnt, without the knowledge of earlier ones.
        total: what all hunts in its directory have learnt, this one included.
        interrupted: the user ended it early.
        saved: everything that it has learnt is in its directory.
        page: the page of that directory, if it was written.
        lost_scheduler: the Dask scheduler disappeared, which ended the hunt.
    """

    own: Knowledge
    total: Knowledge
    seconds: float
    interrupted: bool
    saved: bool
    page: Path | None = None
    lost_scheduler: bool = False

    @property
    def findings(self) -> tuple[Finding, ...]:
        """Those that still fail."""
        return tuple(finding for finding in self.own.findings.values() if not finding.gone)

    @property
    def exit_code(self) -> int:
        """The worst run decides; runs without a verdict count only if there are no others."""
        undecided = sum(tally.runs for tally in self.own.undecided.values())
        codes = [3 if undecided == self.own.runs else 0, 0 if self.saved else 4]
        for finding in self.findings:
            harness, stuck = finding.cause.checker == HARNESS, finding.cause.kind in STUCK
            codes.append(4 if harness else 3 if stuck else 1)
        return worst_exit(codes)


def run_hunt(
    target: Target,
    request: Request,
    catalogs: Catalogs,
    reporter: Reporter,
    *,
    jobs: int | None = None,
    dask: str | None = None,
    progress: Callable[[Progress], None] | None = None,
) -> HuntResult:
    """Hunt on the workers that suit the target, and write the page of the hunt's directory.

    Args:
        jobs: the number of simulations in parallel; by default as many as this machine allows.
        dask: the address of a Dask scheduler, for a simulated target.
        progress: called during runs on real nodes.
    """
    with ExitStack() as stack:
        signals = stack.enter_context(Signals(own_process=True).campaign())
        workers: Workers = OneByOne(catalogs, signals, progress)
        cluster = None
        if target.simulated:
            workers = pool = stack.enter_context(LocalWorkers(jobs or jobs_here()))
            if dask:
                workers = cluster = stack.enter_context(DaskWorkers(dask, target.load, pool))

        def is_scheduler_lost() -> bool:
            return cluster is not None and cluster.lost

        result = Hunt(
            request,
            world=target.world,
            workers=workers,
            reporter=reporter,
            catalogs=catalogs,
            stopped=lambda: signals.count > 0 or is_scheduler_lost(),
        ).run()
        result = msgspec.structs.replace(result, lost_scheduler=is_scheduler_lost())
    records = Records(request.directory)
    try:
        write_page(records, result.total, catalogs.of(target.load), catalogs)
    except HostError as error:  # the result is valid without its page
        reporter.complain(str(error))
        return result
    return msgspec.structs.replace(result, page=records.page)


class Hunt:
    """One hunt.

    Args:
        world: returns the spec of a choice.
        stopped: whether the user has asked to stop.

    Raises:
        MalformedFile, NewerStore: the directory is damaged, or of a newer version.
        HostError: it cannot be written.
    """

    def __init__(
        self,
        request: Request,
        *,
        world: Callable[[Choice], TestSpec],
        workers: Workers,
        reporter: Reporter,
        catalogs: Catalogs,
        stopped: Callable[[], bool],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._request = request
        self._world = world
        self._workers = workers
        self._reporter = reporter
        self._catalogs = catalogs
        self._is_stopped = stopped
        self._clock = clock
        self._records = Records(request.directory)
        # A directory that cannot be written is refused now, not after the hunt.
        self._knowledge = self._records.add(Knowledge())
        self._own_knowledge = Knowledge()
        self._unsaved = Knowledge()
        self._complaint = ""
        self._steering = Steering(request.seed)
        self._world_numbers, self._task_numbers = count(1), count(1)
        self._running_tasks: dict[int, Task] = {}
        self._queued_tasks: deque[Task] = deque()
        self._followups: dict[int, Finding] = {}
        """Findings by the number of the task that follows them up."""
        self._retries: dict[int, Finding] = {}
        """Findings of earlier hunts, by the number of the run that shows whether they still fail."""
        self._pass_counts: Counter[str] = Counter()
        """How many of those runs did not fail, by key of the finding."""
        self._reported: set[str] = set()
        self._real_run_s = 0.0
        """Duration of the longest run on real nodes: none begins with less than half of it left."""
        self._begin_s = self._saved_s = clock()

    @property
    def _seconds(self) -> float:
        return self._clock() - self._begin_s

    def run(self) -> HuntResult:
        """Hunt until the time is over, or the user stops it.

        Raises:
            HostError: the workers cannot continue; the results so far are saved.
        """
        self._try_again(self._knowledge.findings.values())
        while not self._is_over():
            self._assign_tasks()
            try:
                replies = self._workers.replies(_POLL_S)
            except HostError:
                self._finish()
                raise
            for reply in replies:
                self._handle_reply(reply)
            self._reporter.progress(self._figures())
            if self._clock() - self._saved_s > _SAVE_S:
                self._save()
        self._finish()
        return HuntResult(
            own=self._own_knowledge,
            total=self._knowledge,
            seconds=self._seconds,
            interrupted=self._is_stopped(),
            saved=not self._complaint,
        )

    def _finish(self) -> None:
        self._workers.give_up()
        for finding in self._followups.values():
            self._report_finding(finding)
        self._save()

    # --- what to do next --------------------------------------------------------------------------

    def _is_time_over(self) -> bool:
        is_spent = self._knowledge.processor_s >= self._request.processor_s
        return is_spent or self._seconds + self._real_run_s / 2 >= self._request.seconds

    def _is_over(self) -> bool:
        if self._is_stopped():
            return True
        if self._followups:
            return self._seconds >= self._request.seconds + _GRACE_S
        if self._request.first and any(
            finding.key in self._reported and not finding.gone
            for finding in self._own_knowledge.findings.values()
            if not (self._request.past_errors and finding.cause.checker == HARNESS)
        ):
            return True
        return self._is_time_over()

    def _assign_tasks(self) -> None:
        while self._workers.free:
            if self._queued_tasks:
                task = self._queued_tasks.popleft()
            elif self._is_time_over() or (self._request.first and self._followups):
                return
            else:
                choice = self._steering.choose(next(self._world_numbers), self._knowledge)
                task = self._make_run(self._world(choice))
            self._running_tasks[task.number] = task
            self._workers.start(task)

    def _make_run(self, spec: TestSpec, *, report: bool = False) -> Run:
        """A task with a new number; each run on real nodes leaves a run directory."""
        store = str(self._records.runs) if report or spec.substrate != "sim" else ""
        return Run(next(self._task_numbers), spec, store)

    def _try_again(self, findings: Iterable[Finding]) -> None:
        """Queue runs of the findings that earlier hunts have made in this target."""
        target = _target_of(self._world(Choice(0)))
        for finding in findings:
            if _target_of(finding.spec) == target and not finding.gone:
                small = finding.small
                self._retry(finding, finding.spec if small is None else small.spec)

    def _retry(self, finding: Finding, spec: TestSpec) -> None:
        task = self._make_run(spec)
        self._retries[task.number] = finding
        self._queued_tasks.append(task)

    def _next_step(self, finding: Finding) -> Task | None:
        """The next task that tells more about a finding, if there is one."""
        is_simulated = finding.spec.substrate == "sim"
        if finding.tried < (2 if is_simulated else _REAL_TRIES):
            return self._make_run(finding.spec, report=True)
        if finding.small is not None and not finding.test:
            store = str(self._records.runs)
            return Report(next(self._task_numbers), finding.small, finding.cause.kind, store)
        remaining_s = min(_SHRINK_S, self._request.seconds - self._seconds)
        is_shrinkable = is_simulated and is_violation(finding.cause) and self._request.shrink
        repeats = finding.failed >= finding.tried
        if is_shrinkable and repeats and finding.small is None and remaining_s > 0:
            return Shrink(
                next(self._task_numbers), finding.spec, finding.cause.kind, remaining_s
            )
        return None

    # --- replies ----------------------------------------------------------------------------------

    def _handle_reply(self, reply: Reply) -> None:
        task, value = self._running_tasks.pop(reply.number), reply.value
        if task.spec.substrate != "sim" and isinstance(value, RunResult):
            self._real_run_s = max(self._real_run_s, value.seconds)
        failure = (
            finding_of(value, task.spec) if isinstance(value, RunResult | BrokenRun) else None
        )
        finding = self._followups.pop(reply.number, None)
        if finding is not None:
            self._learn(Knowledge(processor_s=reply.processor_s))
            if isinstance(value, BrokenRun) and not isinstance(task, Run):
                self._reporter.complain(f"{finding.cause}: {value.sentence}")
                self._report_finding(finding)
            else:
                self._advance(_followed_up(finding, reply, failure))
            return
        self._count_run(task.spec, reply, failure)
        old_finding = self._retries.pop(reply.number, None)
        if old_finding is not None:
            self._pass_counts[old_finding.key] += failure is None
            tries = 1 if task.spec.substrate == "sim" else _REAL_TRIES
            if failure is None and self._pass_counts[old_finding.key] < tries:
                self._retry(old_finding, task.spec)
                return
            repeated_finding = msgspec.structs.replace(
                old_finding, runs=1, last_seen=_today(), gone="" if failure else _today()
            )
            self._learn(Knowledge(findings={repeated_finding.key: repeated_finding}))
            self._advance(repeated_finding)
        elif failure is not None:
            self._record_failure(failure)

    def _count_run(self, spec: TestSpec, reply: Reply, failure: Finding | None) -> None:
        """Record the effort of a world's run, the places that it reached, and a missing verdict."""
        world_tally = Tally(runs=1, worlds=(spec,))
        counted = Knowledge(runs=1, processor_s=reply.processor_s)
        run = reply.value
        if run is None:
            counted += Knowledge(undecided={"its worker was lost": world_tally})
        elif isinstance(run, RunResult):
            # Worlds near an expensive one are also expensive, and reach fewer places per CPU second.
            average_s = self._knowledge.processor_s / max(1, self._knowledge.runs)
            is_cheap = reply.processor_s <= average_s or not self._knowledge.runs
            place_tally = world_tally if is_cheap else Tally(runs=1)
            is_exception = failure is not None and failure.sentence in run.exceptions
            counted += Knowledge(
                simulated_s=run.seconds,
                undecided={run.reason or "": world_tally}
                if run.unknown and not is_exception
                else {},
                places={name: place_tally for name, count in run.places.items() if count},
            )
        self._learn(counted)

    def _record_failure(self, failure: Finding) -> None:
        """Record the failure of a world's run, and follow it up if it is the first of its cause."""
        spec = failure.spec
        options = {**spec.options, **RunOptions.named(recovery_seconds=_RECOVERY_LIMIT_S)}
        if failure.cause.kind in STUCK and spec.options != options:
            patient_spec = msgspec.structs.replace(spec, options=options)
            self._queued_tasks.append(self._make_run(patient_spec))
            return
        finding = msgspec.structs.replace(
            failure,
            after_s=self._knowledge.processor_s,
            first_seen=_today(),
            last_seen=_today(),
        )
        self._learn(Knowledge(findings={finding.key: finding}))
        open_findings = (*self._followups.values(), *self._retries.values())
        if finding.key not in self._reported | {other.key for other in open_findings}:
            self._advance(self._knowledge.findings[finding.key])

    def _advance(self, finding: Finding) -> None:
        """Queue the next task of a finding, or report it if there is none."""
        task = None if finding.gone or self._is_stopped() else self._next_step(finding)
        if task is None:
            self._report_finding(finding)
        else:
            self._followups[task.number] = finding
            self._queued_tasks.append(task)

    def _report_finding(self, finding: Finding) -> None:
        """Record what is known about a finding, and show it to the user."""
        if not finding.command:
            command = command_of(finding.spec, self._catalogs)
            finding = msgspec.structs.replace(finding, command=command)
        self._reported.add(finding.key)
        self._learn(Knowledge(findings={finding.key: msgspec.structs.replace(finding, runs=0)}))
        self._reporter.finding(self._own_knowledge.findings[finding.key])

    def _learn(self, new_knowledge: Knowledge) -> None:
        self._own_knowledge += new_knowledge
        self._unsaved += new_knowledge
        self._knowledge += new_knowledge

    def _save(self) -> None:
        self._saved_s = self._clock()
        try:
            self._knowledge = self._records.add(self._unsaved)
        except SplitbrainError as error:
            if str(error) != self._complaint:
                self._complaint = str(error)
                self._reporter.complain(self._complaint)
        else:
            self._unsaved, self._complaint = Knowledge(), ""

    def _figures(self) -> Figures:
        return Figures(
            seconds=self._seconds,
            runs=self._own_knowledge.runs,
            simulated_s=self._own_knowledge.simulated_s,
            places=len(self._knowledge.places),
            findings=sum(not finding.gone for finding in self._own_knowledge.findings.values()),
            followed=len(self._followups),
        )


def _followed_up(finding: Finding, reply: Reply, failure: Finding | None) -> Finding:
    """The finding, updated by the reply to its last task; ``failure`` is that of a repeated run."""
    value = reply.value
    if isinstance(value, Shrunk):
        return msgspec.structs.replace(finding, small=value)
    if isinstance(value, SmallRun):
        return msgspec.structs.replace(
            finding,
            sentence=value.finished.sentence,
            directory=str(value.finished.directory),
            command=value.finished.again,
            test=str(value.test),
        )
    if isinstance(value, RunResult) and not finding.directory:
        finding = msgspec.structs.replace(
            finding, directory=str(value.directory), command=finding.command or value.again
        )
    return msgspec.structs.replace(
        finding,
        tried=finding.tried + 1,
        failed=finding.failed + (failure is not None),
        identical=failure is not None and failure.digest == finding.digest,
    )


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load


def _today() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d}"
