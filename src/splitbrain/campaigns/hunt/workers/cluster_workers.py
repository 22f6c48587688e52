"""Runs several clusters of real nodes at once, while the machine's CPUs have room.

A cluster that is slow to recover is *waiting*. It is reported at once, and other runs start beside
it. It keeps its full time to recover, because only that distinguishes a stuck cluster from a slow one.

A client or its driver can block a run in ways that the run's own process cannot end. A run that is
hung, or still running at the end of the hunt, is therefore stopped from outside: it is interrupted,
then aborted, and then killed. If a run ends without a verdict for any reason, a worker cleans up
after it and checks its history.

An interrupted run heals its faults and checks its history. After 8 s it is aborted, and only
cleans up. After 23 s its process is killed, and its nodes are removed. If a check or a cleanup is
still unfinished 52 s after the end of the hunt, the hunt prints the commands that complete it.
If the hunt has found nothing, its verdict depends on whether the last clusters recover. They get
25 s for that, instead of those 8 s.
On Kubernetes, each of these times is 60 s longer, because healing waits for the pods.
"""

from __future__ import annotations

import logging
import shlex
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Self

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.workers.heartbeat import (
    Heartbeat,
    ReportingObserver,
    silence_limit_s,
)
from splitbrain.campaigns.hunt.workers.shared_runs import check_later_runs, perform_shared
from splitbrain.campaigns.hunt.workers.tasks import (
    HangingRun,
    LocalWorkers,
    Reply,
    Run,
    Task,
    check_abandoned,
    perform,
)
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.env.native_crash import ClientCrash
from splitbrain.results.findings.damage import STUCK
from splitbrain.runner.pool import cpu_usage, jobs_here, report_status, worker_signals
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import Abandoned, BrokenRun
from splitbrain.substrates.heal import heal

_CLUSTER_BYTES = 1 << 30
_CLUSTERS_PER_CORE = 3
_BUSY_MAX = 0.7
"""The CPUs have no room for another cluster while they are busier than this."""
_WINDOW_S = 1.5
"""How long the CPUs are observed. It is also the least time between two starts."""
_SLOW_RECOVERY_S = 60.0
"""A cluster that has been recovering for this long is probably stuck."""
_NOTABLE_RECOVERY_S = 10.0
"""If the hunt ends without awaiting a run that has been recovering for this long, it names it."""
_LAST_RECOVERY_S = 17.0
"""How much later a run is aborted and killed if the hunt awaits its recovery."""
_ABORT_S, _KILL_S = 8.0, 23.0
"""How long after its interruption a run is aborted, and killed."""
_GIVE_UP_S = 52.0
"""The time limit of ``give_up``. The hunt must exit within a minute of Ctrl-C."""
_POLL_S = 0.1


def clusters_here() -> int:
    """Return the largest number of clusters that may run at once. Most of them are mostly idle."""
    return jobs_here(_CLUSTER_BYTES, per_core=_CLUSTERS_PER_CORE)


class _Job(msgspec.Struct):
    """A task that is running, or whose history is being checked.

    Attributes:
        heard_s, phase_s: when the heartbeat and its phase last changed.
        stopped_s: when the task was interrupted.
        is_first: whether it is the first task of the hunt.
        is_hung: whether it was interrupted because it had no heartbeat.
        is_awaited: whether the hunt has ended, and waits for the cluster to recover.
        is_unrecovered: whether the hunt ended during a slow recovery, which may be a failure.
        is_reported: whether its slow recovery has been reported.
        broken: the reply of a task that ended without a verdict. Its history is being checked.
    """

    task: Task
    heard_s: float
    phase_s: float
    heartbeat: Heartbeat = Heartbeat()
    stopped_s: float | None = None
    is_first: bool = False
    is_hung: bool = False
    is_awaited: bool = False
    is_unrecovered: bool = False
    is_reported: bool = False
    longest_wait_s: float = 0.0
    broken: Reply | None = None

    @property
    def is_waiting(self) -> bool:
        return self.heartbeat.slow_recovery_s > 0

    @property
    def is_opening_at_full_speed(self) -> bool:
        """Whether the hunt's first run has no rate limit, and its main phase is not over.

        Such a run is short, and what it finds depends on the number of its operations.

        At most one other cluster therefore starts with it, and further ones join its main phase only
        if the CPUs have room.
        """
        is_over = (
            self.heartbeat.phase not in ("start", "main") or self.heartbeat.later_directories
        )
        return self.is_first and not self.task.spec.rate_hz and not is_over

    @property
    def extra_s(self) -> float:
        """How much longer than usual the task may take to stop."""
        return self.task.spec.traits.delays.slow_restart_s


class ClusterWorkers:
    """Implements ``Workers`` for runs on real nodes.

    Args:
        jobs: the largest number of tasks at once. With None, the machine determines it, waiting
            clusters count only against its memory, and two clusters run even on busy CPUs.
        complain: called with a problem that no reply reports.
        usage: returns the busy and the available CPU seconds since some fixed time.
    """

    def __init__(
        self,
        jobs: int | None,
        *,
        complain: Callable[[str], None] = lambda _: None,
        usage: Callable[[], tuple[float, float]] = cpu_usage,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._pool = LocalWorkers(
            jobs or jobs_here(_CLUSTER_BYTES, per_core=2 * _CLUSTERS_PER_CORE)
        )
        self._active_max = jobs or clusters_here()
        self._active_min = 1 if jobs else min(2, jobs_here())
        self._reports_after_s = 0.0
        """A shorter recovery is not reported, because this system has survived a similar one."""
        self._complain, self._usage, self._clock = complain, usage, clock
        self._samples: deque[tuple[float, float, float]] = deque()
        """The time and the CPU usage of recent polls, since the last task was started."""
        self._lone_task: Task | None = None
        """A task that needs the machine to itself. It may not have started yet."""
        self._jobs: dict[int, _Job] = {}
        self._has_started = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.give_up()
        self._pool.close()

    @property
    def free(self) -> int:
        active = self._active_jobs()
        if (
            self._lone_task is not None
            or not self._pool.free
            or len(active) >= self._active_max
        ):
            return 0
        opening = next((job for job in active if job.is_opening_at_full_speed), None)
        if opening and opening.heartbeat.phase == "start" and len(active) > 1:
            return 0  # a startup mostly waits, so it does not show the run's load
        if not active or self._has_room():
            return 1
        if opening:
            return 0
        # Startups and recoveries have time limits, so they must not compete for busy CPUs.
        is_starting = any(job.heartbeat.phase == "start" for job in active)
        return int(len(active) < self._active_min and not (is_starting or self._is_any_slow()))

    def _active_jobs(self) -> list[_Job]:
        return [job for job in self._jobs.values() if not job.is_waiting]

    def step_of(self, number: int) -> str:
        """Return the fault sequence that a task is playing, with its latest step, or ""."""
        job = self._jobs.get(number)
        return job.heartbeat.step if job and job.heartbeat.phase == "main" else ""

    def _has_room(self) -> bool:
        if not self._samples or self._samples[-1][0] - self._samples[0][0] < _WINDOW_S:
            return False
        (_, busy_before_s, total_before_s), (_, busy_s, total_s) = (
            self._samples[0],
            self._samples[-1],
        )
        return busy_s - busy_before_s < _BUSY_MAX * (total_s - total_before_s)

    def _is_any_slow(self) -> bool:
        return any(map(self._is_slow, self._jobs.values()))

    def _is_slow(self, job: _Job) -> bool:
        return self._recovery_s(job) > _SLOW_RECOVERY_S

    def _recovery_s(self, job: _Job) -> float:
        """Return how long a run has been recovering, or 0 if it is in another phase."""
        if job.heartbeat.phase != "final":
            return 0.0
        return self._clock() - job.phase_s

    def start(self, task: Task) -> None:
        if isinstance(task, Run) and task.alone:
            self._lone_task = task
        if self._lone_task is None or not self._active_jobs():
            self._submit(task)

    def _submit(self, task: Task) -> None:
        self._samples.clear()
        now_s = self._clock()
        self._jobs[task.number] = _Job(task, now_s, now_s, is_first=not self._has_started)
        self._has_started = True
        self._pool.submit(task.number, _perform_in_worker, task)

    def replies(self, timeout_s: float) -> list[Reply]:
        """Return the replies to finished tasks. An interrupted run is dropped unless it is invalid."""
        ended = self._pool.replies(timeout_s)
        for number in tuple(self._pool.running):
            ended += self._supervise(self._jobs[number])
        replies = [final for reply in ended if (final := self._final_reply(reply))]
        now_s = self._clock()
        self._samples.append((now_s, *self._usage()))
        while len(self._samples) > 1 and now_s - self._samples[1][0] >= _WINDOW_S:
            self._samples.popleft()
        if self._lone_task is not None:
            self._advance_lone_task(self._lone_task, replies)
        return [reply for reply in replies if not _is_cut_short(reply)]

    def _advance_lone_task(self, task: Task, replies: Sequence[Reply]) -> None:
        """Start the task on an idle machine, and release the machine after its faults."""
        if job := self._jobs.get(task.number):
            if job.is_waiting and job.heartbeat.phase == "final":
                self._lone_task = None
        elif any(reply.number == task.number for reply in replies):
            self._lone_task = None
        elif not self._active_jobs():
            self._submit(task)

    def _waited_s(self, job: _Job) -> float:
        """Return how long a cluster has been waiting, or 0."""
        if not job.is_waiting:
            return 0.0
        return job.heartbeat.slow_recovery_s + self._clock() - job.heard_s

    def _report_wait(self, job: _Job) -> None:
        """Warn about a slow recovery, unless the system has survived one that took half as long."""
        waited_s = self._waited_s(job)
        if job.is_reported or job.stopped_s is not None or waited_s <= self._reports_after_s:
            return
        job.is_reported = True
        limit_s = RunOptions.of(job.task.spec).recovery_seconds
        self._complain(
            f"a cluster may be stuck: it has not recovered after {waited_s:.0f} s without "
            f"faults{_symptom_of(job)}. It gets at most {limit_s:g} s. See {_name_of(job)}"
        )

    def _supervise(self, job: _Job) -> list[Reply]:
        """Take the next step in stopping a task, if one is due. Return its reply if it was killed."""
        number, now_s = job.task.number, self._clock()
        heartbeat = self._pool.status(number) or job.heartbeat
        if heartbeat.phase != job.heartbeat.phase:
            job.phase_s = now_s
            if job.is_opening_at_full_speed:
                self._samples.clear()  # they show the load of its previous phase
        if heartbeat != job.heartbeat:
            job.heartbeat, job.heard_s = heartbeat, now_s
        job.longest_wait_s = max(job.longest_wait_s, self._waited_s(job))
        self._report_wait(job)
        is_silent = now_s - job.heard_s > silence_limit_s(job.task)
        if job.broken is not None:
            return [self._kill(number)] if is_silent else []
        if job.stopped_s is None and is_silent:
            job.stopped_s, job.is_hung = now_s, True
        if job.stopped_s is None:
            return []
        abort_s, kill_s = _ABORT_S + job.extra_s, _KILL_S + job.extra_s
        if job.is_awaited and job.heartbeat.phase in ("main", "heal", "final"):
            abort_s += _LAST_RECOVERY_S
            kill_s += _LAST_RECOVERY_S
            if now_s - job.stopped_s >= abort_s:
                job.is_unrecovered = True
            elif job.heartbeat.phase != "main":
                return []  # an interruption would skip its final reads
        if now_s - job.stopped_s < kill_s:
            self._pool.forward_signals(1 if now_s - job.stopped_s < abort_s else 2, number)
            return []
        self._complain(
            f"{_name_of(job)} was killed, because it did not stop within {kill_s:g} s. A client "
            "or its driver may be blocked, or the machine may be overloaded"
        )
        return [self._kill(number)]

    def _kill(self, number: int) -> Reply:
        self._pool.kill(number)
        return Reply(number, BrokenRun.of(Abandoned(""), "its process was killed"))

    def _final_reply(self, reply: Reply) -> Reply | None:
        """Return the reply for the hunt, or None if the task's history must be checked first."""
        job = self._jobs[reply.number]
        if job.broken is not None:
            reply = self._checked_reply(job, job.broken, reply)
        elif isinstance(reply.value, BrokenRun):
            job.broken, job.heard_s = reply, self._clock()
            self._pool.submit(reply.number, _check_in_worker, job.task, job.heartbeat)
            return None
        del self._jobs[reply.number]
        if job.is_hung and _is_cut_short(reply):
            text = f"the run made no progress for {silence_limit_s(job.task):g} s"
        elif (job.is_unrecovered and not _has_failure(reply)) or _is_cut_short_and_stuck(
            job, reply
        ):
            text = (
                f"a cluster had not recovered when the hunt ended{_symptom_of(job)}. Raise "
                f"--minutes, or see the logs of {_name_of(job)}"
            )
        else:
            if job.is_reported and _has_recovered(reply):
                self._reports_after_s = max(self._reports_after_s, 2 * job.longest_wait_s)
                self._complain(f"the cluster of {_name_of(job)} was slow, but has recovered")
            return reply
        hung = BrokenRun.of(HangingRun(), text, job.heartbeat.directory)
        return Reply(reply.number, hung, reply.processor_s, is_unrecovered=not job.is_hung)

    def _checked_reply(self, job: _Job, broken: Reply, checked: Reply) -> Reply:
        """Choose between a run's error and the check of its history. A finding takes priority."""
        error, result = broken.value, checked.value
        assert isinstance(error, BrokenRun)
        if isinstance(result, BrokenRun) and (error.interrupted or result.error != error.error):
            self._complain_unchecked(job, result.sentence)
        is_failure = _has_failure(checked)
        processor_s = broken.processor_s + checked.processor_s
        checked = msgspec.structs.replace(checked, processor_s=processor_s)
        if error.error == ClientCrash.__name__:
            # The observation of the check lets the plan requeue what the run did not reach.
            error = msgspec.structs.replace(error, directory=job.heartbeat.directory)
            has_verdict = is_failure or bool(checked.later)  # the first run ended before those
            return msgspec.structs.replace(
                checked, value=result if has_verdict else error, client_crash=error.sentence
            )
        if not is_failure:
            return broken
        if not error.interrupted:
            self._complain(f"{_name_of(job)} ended with an error: {error.sentence}")
        return checked

    def _complain_unchecked(self, job: _Job, reason: str) -> None:
        directory = job.heartbeat.directory
        check = (
            f", and then splitbrain check {shlex.quote(str(directory))}" if directory else ""
        )
        self._complain(
            f"an abandoned run was not checked: {reason}. Run splitbrain heal{check}"
        )

    def give_up(self, *, awaits_recovery: bool = False) -> Sequence[Reply]:
        """Stop the runs, clean up after them and check their histories, within a time limit."""
        self._lone_task, began_s = None, self._clock()
        for job in self._jobs.values():
            job.stopped_s = job.stopped_s or began_s
            job.is_awaited = awaits_recovery and not job.is_hung
            if job.is_awaited:
                continue
            job.is_unrecovered = self._is_slow(job)
            recovery_s = self._recovery_s(job)
            if recovery_s > _NOTABLE_RECOVERY_S and not job.is_unrecovered:
                self._complain(
                    f"the hunt ended {recovery_s:.0f} s into the recovery of {_name_of(job)}, so "
                    "it is unknown whether that cluster recovers. Raise --minutes to find out"
                )
        replies: list[Reply] = []
        limit_s = _GIVE_UP_S + max((job.extra_s for job in self._jobs.values()), default=0.0)
        while self._pool.running and self._clock() - began_s < limit_s:
            replies += self.replies(_POLL_S)
        self._pool.give_up(0.0)
        while self._jobs:
            self._complain_unchecked(self._jobs.popitem()[1], "the hunt ran out of time")
        return replies


def _name_of(job: _Job) -> str:
    return f"the run in {job.heartbeat.directory}" if job.heartbeat.directory else "a run"


def _symptom_of(job: _Job) -> str:
    nodes = ", ".join(job.heartbeat.unserved_nodes)
    return nodes and f" (no operation succeeds for clients of {nodes})"


def _has_recovered(reply: Reply) -> bool:
    run = reply.value
    if not isinstance(run, RunResult) or _has_failure(reply):
        return False
    stats = run.result.checkers["earned"].stats
    return run.reason != "unfinished" and not stats.get("unrecovered")


def _has_failure(reply: Reply) -> bool:
    runs = [each.value for each in (reply, *reply.later) if isinstance(each.value, RunResult)]
    return any(run.invalid or run.reason in STUCK for run in runs)


def _is_cut_short(reply: Reply) -> bool:
    match reply.value:
        case BrokenRun(interrupted=True) | RunResult(interrupted=True, invalid=False):
            return True
    return False


def _is_cut_short_and_stuck(job: _Job, reply: Reply) -> bool:
    """Whether an awaited run was interrupted, and ended without its cluster having recovered."""
    if not (job.is_awaited and isinstance(reply.value, RunResult) and _is_cut_short(reply)):
        return False
    return bool(reply.value.result.checkers["earned"].stats.get("unrecovered"))


_WORKER_CATALOGS = Catalogs()


def _perform_in_worker(task: Task) -> Reply:
    """Execute a task, and report its heartbeats as the task's status."""
    # The tasks that a driver leaves behind would print tracebacks between the hunt's lines.
    logging.getLogger("asyncio").disabled = True
    sys.unraisablehook = lambda _: None
    signals = worker_signals()
    report_status(Heartbeat())
    observer = ReportingObserver(task.spec.time_limit_s)
    if isinstance(task, Run) and task.later:
        return perform_shared(task, _WORKER_CATALOGS, signals=signals, observer=observer)
    return perform(
        task, _WORKER_CATALOGS, signals=signals, observer=observer, on_shrunk=observer.on_shrunk
    )


def _check_in_worker(task: Task, heartbeat: Heartbeat) -> Reply:
    """Remove what a killed task left behind, and check its history if it has one."""
    heal()
    if not isinstance(task, Run) or heartbeat.directory is None:
        return Reply(task.number, None)
    first = check_abandoned(task, _WORKER_CATALOGS, heartbeat.directory, heartbeat.stall_s)
    return msgspec.structs.replace(
        first, later=check_later_runs(task, _WORKER_CATALOGS, heartbeat)
    )
