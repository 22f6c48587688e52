"""Cleanup after dead runs: processes, containers, changes on remote hosts, and directories.

A run is dead if its link file is still in the state directory, but the splitbrain process that
wrote it has exited. That process is identified by its PID, start time and boot ID. Leftovers are
never identified by process name. They are found as follows:

- Node processes are the descendants of the run's keepers. A node cannot erase its keeper's label.
- The journal identifies processes by the PID and start time in a ``done`` record. It also records
  each node's cgroup, which is used if the keeper has exited.
- The journal lists the mount points of lossy disks and the processes that serve them.
- Docker containers, networks and volumes carry the run's label. Docker is queried only if the
  journal shows that the run created any.
- The journal lists attached containers, which are restored to their original state.
- Remote hosts named in the journal are searched over SSH for the run's label.
- Helper and relay pods carry a digest of the label. The journal lists the pods that had faults.
- Any other process must have the run's label in its environment and must be outside the healing
  process's session. Its session leader must either have the label or have exited. This rule covers
  an intent that has no ``done`` record.

Nothing else is touched, and in particular no run that is still in progress. Healing is idempotent,
and a heal waits for another that is working on the same run, such as that of the ``watcher``.

Example::

    report = heal()
    for line in report.lines():
        print(line)
    if report.left:
        ...  # exit 4: something could not be undone
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.env.install_hints import missing_package
from splitbrain.env.masked_files import mask_files
from splitbrain.env.platforms import is_linux
from splitbrain.errors import CannotError, HostError, NewerStore
from splitbrain.substrates.journal import Act, RunLink, read_acts, read_link, state_directory
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.private import remove_private
from splitbrain.substrates.tools.process_tree import ProcessTree, keepers

_WAIT_S = 5.0
_GRACE_S = 1.0
_FRESH_NS = 10_000_000_000


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """An orphaned process that was killed.

    Attributes:
        label: the label of the run that left the process behind.
        what: the node or component that the process belonged to, or empty if only the label is
            known.
    """

    label: str
    pid: int
    what: str = ""


class HealReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a heal cleaned up, and what it could not clean up.

    Attributes:
        ended: the orphaned processes that were killed.
        removed: the directories, containers, networks and volumes that were removed.
        returned: the attached containers that were restored, with the steps taken.
        healed: the labels of runs that were cleaned up completely.
        alive: the labels of runs that were skipped because they are still in progress.
        left: one line for each item that could not be cleaned up.
    """

    ended: tuple[Ended, ...] = ()
    removed: tuple[str, ...] = ()
    returned: tuple[str, ...] = ()
    healed: tuple[str, ...] = ()
    alive: tuple[str, ...] = ()
    left: tuple[str, ...] = ()

    def lines(self) -> tuple[str, ...]:
        """Format the report as lines of text. There is always at least one line."""
        lines = [
            f"run {process.label}: killed {process.what or 'a child process'} (pid {process.pid})"
            for process in self.ended
        ]
        lines += [f"removed {path}" for path in self.removed]
        lines += [f"restored {what}" for what in self.returned]
        lines += [f"run {label}: healed" for label in self.healed]
        lines += [f"run {label}: still running, skipped" for label in self.alive]
        lines += [f"not cleaned up: {problem}" for problem in self.left]
        return tuple(lines) or ("nothing to heal",)


class _ReportBuilder:
    def __init__(self) -> None:
        self.ended: list[Ended] = []
        self.removed: list[str] = []
        self.returned: list[str] = []
        self.healed: list[str] = []
        self.alive: list[str] = []
        self.left: list[str] = []

    def build(self) -> HealReport:
        return HealReport(
            ended=tuple(self.ended),
            removed=tuple(self.removed),
            returned=tuple(self.returned),
            healed=tuple(self.healed),
            alive=tuple(self.alive),
            left=tuple(self.left),
        )


def heal(state: str | None = None, *, only: str | None = None, own: bool = False) -> HealReport:
    """Heal every dead run in the state directory, or just the run labeled ``only``.

    If ``own`` is true, a run is healed even though its process is still alive. An interrupted run
    uses this to heal itself.

    Failures are listed in the report's ``left`` instead of being raised. The affected run keeps its
    link file, so the next ``heal`` retries it.
    """
    if not is_linux():  # the link files belong to a Linux VM that shares this home directory
        return HealReport()
    directory = Path(state or state_directory())
    report = _ReportBuilder()
    for path in sorted(directory.glob("*.json")):
        if only is not None and path.stem != only:
            continue
        try:
            link = read_link(str(path))
        except FileNotFoundError:
            continue  # another heal, or the run itself, removed it first
        except (OSError, msgspec.MsgspecError, NewerStore) as error:
            report.left.append(f"cannot read {path}: {error}. Inspect the file, then remove it")
            continue
        if link.tool_runs and not own:
            report.alive.append(link.label)
            continue
        with _locked(path):
            is_healed = not path.exists() or _heal_run(link, report)
            if not own:  # the run was killed before it could do this
                run = Path(link.journal).parent
                mask_files(run.parent if run.name == "cluster" else run)
            if is_healed:
                path.unlink(missing_ok=True)
                report.healed.append(link.label)
    return report.build()


@contextlib.contextmanager
def _locked(link_file: Path) -> Iterator[None]:
    """Wait for any other heal of the run, which may remove the file."""
    import fcntl  # not available on Windows

    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # the file is gone, or cannot be locked
            fcntl.flock(stack.enter_context(link_file.open("rb")), fcntl.LOCK_EX)
        yield


def end_labelled(label: str) -> HealReport:
    """Kill all processes that carry a run's label. A run calls this when it finishes."""
    report = _ReportBuilder()
    _end_processes(label, {}, report)
    return report.build()


def _heal_run(link: RunLink, report: _ReportBuilder) -> bool:
    """Undo all of a run's actions, and return whether everything was cleaned up."""
    acts = read_acts(link.journal)
    problem_count = len(report.left)
    if link.boot == procfs.boot_id():
        # Unmount first, because a process that is blocked on a hung file system cannot be killed.
        _unmount_disks(link.label, acts, report)
        _end_processes(link.label, acts, report)
    for undo_names, undo in _UNDO_STEPS:
        pending = [
            act
            for act in acts.values()
            if act.fields.get("undo") in undo_names and not act.undone
        ]
        if pending:
            undo(link.label, pending, acts, report)
    return len(report.left) == problem_count


def _unmount_disks(label: str, acts: Mapping[int, Act], report: _ReportBuilder) -> None:
    """Kill the processes that serve the run's file systems, and unmount the file systems."""
    mounts = [a for a in acts.values() if a.fields.get("undo") == "unmount" and not a.undone]
    for act in mounts:
        from splitbrain.substrates.lossy_disk.client import unmount_lazily

        path, result = str(act.fields["target"]), act.result or {}
        pid, start = int(result.get("pid", 0)), int(result.get("start", 0))
        try:
            if pid and procfs.send_signal(pid, start, signal.SIGKILL):
                report.ended.append(
                    Ended(label=label, pid=pid, what=f"the file system process for {path}")
                )
            unmount_lazily(path)
        except (OSError, HostError) as error:
            report.left.append(f"cannot unmount {path} of run {label}: {error}")


def _clean_engine(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Remove the run's Docker objects, and restore the containers that it attached to."""
    try:
        from splitbrain.substrates.docker.heal import remove_labelled, restore_borrowed
    except ImportError:
        problem = missing_package("docker", "splitbrain[docker]")
        report.left.append(f"cannot remove the Docker objects of run {label}: {problem}")
        return
    urls = {str(act.fields["engine"]) for act in acts.values() if "engine" in act.fields}
    for url in sorted(urls):
        removed, left = remove_labelled(label, url)
        report.removed.extend(removed)
        report.left.extend(left)
    returned, left = restore_borrowed(label, acts.values())
    report.returned.extend(returned)
    report.left.extend(left)


def _clean_hosts(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Kill the processes and remove the files that the run left on its remote hosts."""
    try:
        from splitbrain.substrates.ssh.access import clean_hosts
    except ImportError:
        hosts = ", ".join(sorted({str(act.fields.get("host")) for act in pending}))
        problem = missing_package("paramiko", "splitbrain[ssh]")
        report.left.append(f"cannot connect to the hosts of run {label} ({hosts}): {problem}")
        return
    cleared, left = clean_hosts(label, [act.fields for act in pending])
    for host, host_report in cleared.items():
        what = f"a process on {host}"
        report.ended.extend(Ended(label=label, pid=pid, what=what) for pid in host_report.ended)
        report.removed.extend(f"{host}: {path}" for path in host_report.removed)
    report.left.extend(left)


def _clean_cluster(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Delete the run's own pods, and remove the rules and pauses that they have left."""
    from splitbrain.substrates.kubernetes.heal import clean_cluster

    try:
        removed, restored = clean_cluster(label, tuple(acts.values()))
    except CannotError as error:
        report.left.append(f"the pods of run {label}: {error}")
    else:
        report.removed.extend(removed)
        report.returned.extend(restored)


def _remove_directories(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Remove the directories that the run created outside the results directory."""
    for path in (act.fields.get("target") for act in pending):
        if not isinstance(path, str):
            continue  # splitbrain did not write this record
        existed = os.path.lexists(path)
        if not remove_private(path, label):
            report.left.append(
                f"{path} was not removed, because it contains a mount point or run {label} did "
                "not create it"
            )
        elif existed:
            report.removed.append(path)


_UNDO_STEPS = (
    (
        ("remove-container", "remove-network", "remove-volume", "give-back"),
        _clean_engine,
    ),
    (("clear-host", "end-remote"), _clean_hosts),
    (("delete-own-pods", "restore-pod"), _clean_cluster),
    (("remove-directory",), _remove_directories),
)
"""The cleanup functions in execution order, each with the ``undo`` values that it handles.

Other faults, such as pauses and partitions, disappear when the run's processes are killed.
"""


def _end_processes(label: str, acts: Mapping[int, Act], report: _ReportBuilder) -> None:
    """Kill the run's processes repeatedly, because one may fork just before it dies."""
    start = time.monotonic()
    unrecorded_count = _unrecorded_count(acts)
    targets = _journaled_targets(acts)
    ended: set[tuple[int, int]] = set()
    while True:
        for keeper, tree in _process_trees(label, acts):
            target = targets.get(keeper)
            unrecorded_count -= target is None
            if not _end_tree(label, target or "", tree, report):
                return
        processes = _find_processes(label, acts)
        for process, target in processes:
            try:
                procfs.send_signal(process.pid, process.start, signal.SIGKILL)
            except OSError as error:
                report.left.append(
                    f"cannot kill pid {process.pid} of run {label}: {error.strerror}"
                )
                return
            if (process.pid, process.start) not in ended:
                ended.add((process.pid, process.start))
                unrecorded_count -= target == "" and process.session == process.pid
                report.ended.append(Ended(label=label, pid=process.pid, what=target))
        elapsed_s = time.monotonic() - start
        if not processes and (unrecorded_count <= 0 or elapsed_s > _GRACE_S):
            return
        if elapsed_s > _WAIT_S:
            report.left += [
                f"pid {process.pid} of run {label} did not exit after SIGKILL"
                for process, _ in processes
            ]
            return
        time.sleep(0.01)


def _process_trees(
    label: str, acts: Mapping[int, Act]
) -> list[tuple[tuple[int, int], ProcessTree]]:
    """Find each node's process tree through its keeper, or its cgroup if the keeper has exited."""
    trees = [((keeper.pid, keeper.start), tree) for keeper, tree in keepers(label)]
    living_keepers = {keeper for keeper, _ in trees}
    for act in acts.values():
        cgroup, result = act.fields.get("cgroup"), act.result or {}
        keeper = int(result.get("pid", 0)), int(result.get("start", 0))
        if cgroup and keeper not in living_keepers and os.path.isdir(cgroup):
            trees.append((keeper, ProcessTree(*keeper, str(cgroup))))
    return trees


def _end_tree(label: str, target: str, tree: ProcessTree, report: _ReportBuilder) -> bool:
    """Kill all of a node's processes, and return whether they all exited."""
    members = [process.pid for process in tree.members()]
    try:
        left = [
            f"pid {pid} of run {label} did not exit after SIGKILL" for pid in tree.kill(_WAIT_S)
        ]
    except OSError as error:
        left = [f"cannot kill {target or 'a node'} of run {label}: {error.strerror}"]
    report.left += left
    report.ended += [Ended(label=label, pid=pid, what=target) for pid in members if not left]
    return not left


def _unrecorded_count(acts: Mapping[int, Act]) -> int:
    """Count the recent process starts that have no ``done`` record.

    The environment of a new process takes a moment to appear in /proc, and longer on a busy
    machine. The search for such a process must therefore be repeated.
    """
    now_ns = time.monotonic_ns()
    return sum(
        act.name == "start-process"
        and act.result is None
        and not act.undone
        and now_ns - act.at_ns < _FRESH_NS
        for act in acts.values()
    )


def _journaled_targets(acts: Mapping[int, Act]) -> dict[tuple[int, int], str]:
    return {
        (act.result.get("pid", 0), act.result.get("start", 0)): str(
            act.fields.get("target", "")
        )
        for act in acts.values()
        if act.name == "start-process" and act.result is not None
    }


def _find_processes(label: str, acts: Mapping[int, Act]) -> list[tuple[procfs.Process, str]]:
    """Find the run's remaining processes, each with the component that it belongs to."""
    targets = _journaled_targets(acts)
    all_processes = list(procfs.processes())
    own_session = os.getsid(0)  # nodes always run in separate sessions
    by_pid = {process.pid: process for process in all_processes}
    environments = {
        process.pid: procfs.environment_of(process.pid) for process in all_processes
    }
    labelled_pids = {
        pid for pid, variables in environments.items() if variables.get(procfs.LABEL) == label
    }
    processes = []
    for process in all_processes:
        if KEEPER_CGROUP in environments[process.pid]:
            continue  # a keeper is needed until its node exits, and then exits by itself
        target = targets.get((process.pid, process.start))
        if target is None and process.pid in labelled_pids and process.session != own_session:
            leader = by_pid.get(process.session)
            if leader is not None and leader.pid not in labelled_pids:
                continue  # started from a user's shell in which the variable is set
            target = str(targets.get((process.session, leader.start if leader else 0), ""))
        if target is not None and process.pid != os.getpid():
            processes.append((process, target))
    return processes
