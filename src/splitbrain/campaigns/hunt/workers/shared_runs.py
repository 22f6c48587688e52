"""Performs a ``Run`` task that has later runs, on one cluster.

The series ends after an invalid run, an error or a node's crash, because a further run could be
blamed for the damage. The plan gives the remaining runs another cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.observations import Observer
from splitbrain.campaigns.hunt.workers.heartbeat import Heartbeat
from splitbrain.campaigns.hunt.workers.tasks import (
    Reply,
    Run,
    broken_run,
    check_abandoned,
    perform,
)
from splitbrain.env.removal import remove_directory
from splitbrain.env.signals import Signals
from splitbrain.errors import SplitbrainError
from splitbrain.harness.driver import Progress
from splitbrain.results.runs import read_run
from splitbrain.runner.result import RunResult
from splitbrain.runner.rootless import Callbacks, run_in_user_namespace
from splitbrain.runner.run import Abandoned, BrokenRun
from splitbrain.runner.shared_cluster import SharedCluster
from splitbrain.substrates import user_namespace


def perform_shared(
    task: Run, catalogs: Catalogs, *, signals: Signals, observer: Observer
) -> Reply:
    """Return the reply of the first run, with those of the later runs that could use its cluster.

    ``observer`` receives the directories and the progress of all runs.
    """
    if not task.spec.traits.needs_user_namespace or not user_namespace.is_needed():
        return _perform_all(
            task,
            catalogs,
            signals=signals,
            on_directory=observer.on_directory,
            progress=observer.progress,
        )
    callbacks = Callbacks(
        on_directory=observer.on_directory, progress=observer.progress, stop_when=None
    )
    error: BaseException
    try:
        return run_in_user_namespace(
            partial(_perform_all, task, Catalogs()), callbacks, signals, forks=False
        )
    except KeyboardInterrupt:
        error = Abandoned("interrupted")
    except SplitbrainError as failure:
        error = failure
    return Reply(task.number, replace(broken_run(error), directory=observer.directory))


def _perform_all(
    task: Run,
    catalogs: Catalogs,
    *,
    signals: Signals,
    on_directory: Callable[[Path], None],
    progress: Callable[[Progress], None],
    stop_when: object = None,
) -> Reply:
    """Perform the runs until one fails or leaves the cluster in doubt.

    ``stop_when`` is not used.
    """
    perform_one = partial(perform, catalogs=catalogs, signals=signals)
    # The runs are so short that a check during them would cost more than it can save.
    template = replace(task, later=(), stop_on_anomaly=False)
    later: list[Reply] = []
    with SharedCluster() as cluster:
        observer = _Relay(progress, on_directory)
        first = reply = perform_one(template, observer=observer, prepare=cluster.start_with)
        for spec in task.later:
            if signals.count or observer.has_crashes or not isinstance(reply.value, RunResult):
                break
            if reply.value.invalid:  # a crash in a further run would lose this verdict
                break
            is_bundled = spec.workload not in catalogs.of(spec.load).plugin_workloads
            if not (is_bundled and cluster.admit(spec)):
                continue
            observer = _Relay(progress, on_directory)
            run = replace(template, spec=spec)
            reply = perform_one(run, observer=observer, prepare=cluster.continue_with)
            if isinstance(reply.value, BrokenRun) and observer.directory is not None:
                checked = check_abandoned(run, catalogs, observer.directory, observer.stall_s)
                if isinstance(checked.value, RunResult) and checked.value.invalid:
                    reply = checked
            if _counts(reply):
                reply = replace(reply, has_prefixed_keys=cluster.prefixes_keys)
                later.append(_with_startup_of(first, reply))
            elif observer.directory is not None:
                remove_directory(observer.directory, ignore_errors=True)
        *earlier, last = first, *later
        first, *later = *earlier, _with_late_crashes(last, template, catalogs, cluster)
    return replace(first, later=tuple(later))


def _with_late_crashes(
    reply: Reply, template: Run, catalogs: Catalogs, cluster: SharedCluster
) -> Reply:
    """Check the last run again if a node has crashed since it ended."""
    run = reply.value
    if not isinstance(run, RunResult) or run.invalid or run.directory is None:
        return reply
    if not cluster.record_late_crashes(run.directory):
        return reply
    checked = check_abandoned(replace(template, spec=run.spec), catalogs, run.directory, 0.0)
    if not isinstance(checked.value, RunResult):
        return reply
    return replace(reply, value=checked.value, evidence=checked.evidence)


def check_later_runs(task: Run, catalogs: Catalogs, heartbeat: Heartbeat) -> tuple[Reply, ...]:
    """Check the later runs of a task whose process has died, including the unfinished one."""
    specs = {spec.seed: spec for spec in task.later}
    replies = []
    for directory in heartbeat.later_directories:
        try:
            spec = specs[read_run(directory).spec.seed]
        except (OSError, SplitbrainError):  # it was discarded, or has recorded nothing yet
            continue
        reply = check_abandoned(
            replace(task, spec=spec), catalogs, directory, heartbeat.stall_s
        )
        if isinstance(reply.value, RunResult):
            is_plugin = spec.system in catalogs.of(spec.load).plugin_systems
            replies.append(replace(reply, has_prefixed_keys=is_plugin))
    return tuple(replies)


def _counts(reply: Reply) -> bool:
    """Whether a later run has a verdict. After an error, the plan gives it its own cluster."""
    run = reply.value
    return isinstance(run, RunResult) and (run.invalid or not run.interrupted)


def _with_startup_of(first: Reply, reply: Reply) -> Reply:
    """Report the time that the cluster took to start, since a hunt plans other runs with it."""
    assert first.observation is not None
    assert reply.observation is not None
    observation = replace(reply.observation, startup_s=first.observation.startup_s)
    return replace(reply, observation=observation)


class _Relay(Observer):
    """Observes one run, and passes its reports on.

    Attributes:
        has_crashes: whether a node has exited on its own.
    """

    def __init__(
        self,
        progress: Callable[[Progress], None],
        on_directory: Callable[[Path], None],
    ) -> None:
        super().__init__()
        self._pass_progress = progress
        self._pass_directory = on_directory
        self.has_crashes = False

    def on_directory(self, directory: Path) -> None:
        super().on_directory(directory)
        self._pass_directory(directory)

    def progress(self, state: Progress) -> None:
        super().progress(state)
        self.has_crashes = state.crashes > 0
        self._pass_progress(state)
