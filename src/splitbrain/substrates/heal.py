"""Undo what dead runs left behind: processes, containers, changes on hosts, and directories.

A run is dead if its link is in the state directory and the tool that wrote it no longer runs (by
pid and start time, in this boot).  What it left is never identified by the name of a process, but by

- the keepers of its nodes, whose label no program can erase: all their descendants;
- the journal: processes whose pid and start time are in a ``done`` record, and the cgroup of a node
  whose keeper is gone;
- the journal: the mount points of nodes that can lose power, and the processes that serve them;
- the run's label in Docker: containers, networks and volumes, if the journal says that the run made
  any;
- the journal: borrowed containers, which get their former state back;
- the run's label on the hosts that the journal names, through SSH;
- the run's label in the environment of a process.  Its session must not be the healer's own, and the
  session's leader must have the label, too, or be gone.  This covers an intent without ``done``.

Everything else is left alone, above all runs whose tool is alive.  Healing is idempotent, and two
heals may run at once.

Example::

    report = heal()
    for line in report.lines():
        print(line)
    if report.left:
        ...  # exit 4: something could not be undone
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.errors import HostError, NewerStore
from splitbrain.substrates.journal import Act, RunLink, read_acts, read_link, state_directory
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.private import remove_private
from splitbrain.substrates.tools.process_tree import ProcessTree, keepers

_WAIT_S = 5.0
_GRACE_S = 1.0
_FRESH_NS = 10_000_000_000


class Ended(msgspec.Struct, frozen=True, kw_only=True):
    """An orphaned process that was ended.

    Attributes:
        label: the run that left it.
        what: the node or the part of the run that it belonged to; empty if only the label is known.
    """

    label: str
    pid: int
    what: str = ""


class HealReport(msgspec.Struct, frozen=True, kw_only=True):
    """What was undone, and what could not be.

    Attributes:
        ended: orphaned processes that were ended.
        removed: directories, containers, networks and volumes that were removed.
        returned: borrowed containers that have their former state again, and how.
        healed: labels of runs of which nothing is left.
        alive: labels of runs that were left alone because their tool runs.
        left: one line for each thing that could not be undone.
    """

    ended: tuple[Ended, ...] = ()
    removed: tuple[str, ...] = ()
    returned: tuple[str, ...] = ()
    healed: tuple[str, ...] = ()
    alive: tuple[str, ...] = ()
    left: tuple[str, ...] = ()

    def lines(self) -> tuple[str, ...]:
        """The report as text; a single line if there was nothing to do."""
        lines = [
            f"run {it.label}: ended {it.what or 'a child'} (pid {it.pid})" for it in self.ended
        ]
        lines += [f"removed {path}" for path in self.removed]
        lines += [f"gave back {what}" for what in self.returned]
        lines += [f"run {label}: healed" for label in self.healed]
        lines += [f"run {label}: still running, left alone" for label in self.alive]
        lines += [f"left: {problem}" for problem in self.left]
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
    """Heal every dead run of the state directory, or the one labelled ``only``.

    With ``own`` a run is healed although its tool is alive: the tool itself does that when it is
    interrupted.

    What cannot be undone raises no exception, but is in the report's ``left``.  The link of such a
    run stays, so that the next ``heal`` tries again.
    """
    directory = Path(state or state_directory())
    report = _ReportBuilder()
    for path in sorted(directory.glob("*.json")):
        if only is not None and path.stem != only:
            continue
        try:
            link = read_link(str(path))
        except FileNotFoundError:
            continue  # another heal, or the run itself, was faster
        except (OSError, msgspec.MsgspecError, NewerStore) as error:
            report.left.append(f"{path}: {error}; remove the file once you have looked at it")
            continue
        if link.tool_runs and not own:
            report.alive.append(link.label)
        elif _heal_run(link, report):
            path.unlink(missing_ok=True)
            report.healed.append(link.label)
    return report.build()


def end_labelled(label: str) -> HealReport:
    """End every process of one run by its label alone, when the run itself ends."""
    report = _ReportBuilder()
    _end_processes(label, {}, report)
    return report.build()


def _heal_run(link: RunLink, report: _ReportBuilder) -> bool:
    """Undo all acts of a run; False if something is left."""
    acts = read_acts(link.journal)
    problem_count = len(report.left)
    if link.boot == procfs.boot_id():
        # Before the nodes, because a process that waits for a hanging file system cannot be killed.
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
    """End the processes that serve the run's file systems, and unmount these."""
    mounts = [a for a in acts.values() if a.fields.get("undo") == "unmount" and not a.undone]
    for act in mounts:
        from splitbrain.substrates.lossy_disk.client import unmount_lazily

        path, result = str(act.fields["target"]), act.result or {}
        pid, start = int(result.get("pid", 0)), int(result.get("start", 0))
        try:
            if pid and procfs.send_signal(pid, start, signal.SIGKILL):
                report.ended.append(Ended(label=label, pid=pid, what=f"file system of {path}"))
            unmount_lazily(path)
        except (OSError, HostError) as error:
            report.left.append(f"mount {path} of run {label}: {error}")


def _clean_engine(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Remove what the run made in Docker, and give back the containers that it borrowed."""
    try:
        from splitbrain.substrates.docker.heal import remove_labelled, return_borrowed
    except ImportError:
        report.left.append(
            f"Docker objects of run {label}: the package docker is missing: "
            "pip install 'splitbrain[docker]'"
        )
        return
    urls = {str(act.fields["engine"]) for act in acts.values() if "engine" in act.fields}
    for url in sorted(urls):
        removed, left = remove_labelled(label, url)
        report.removed.extend(removed)
        report.left.extend(left)
    returned, left = return_borrowed(label, acts.values())
    report.returned.extend(returned)
    report.left.extend(left)


def _clean_hosts(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """End and remove what the run left on its hosts."""
    try:
        from splitbrain.substrates.ssh.access import clean_hosts
    except ImportError:
        hosts = ", ".join(sorted({str(act.fields.get("host")) for act in pending}))
        report.left.append(
            f"{hosts}, hosts of run {label}: the package paramiko is missing: "
            "pip install 'splitbrain[ssh]'"
        )
        return
    cleared, left = clean_hosts(label, [act.fields for act in pending])
    for host, host_report in cleared.items():
        what = f"a process on {host}"
        report.ended.extend(Ended(label=label, pid=pid, what=what) for pid in host_report.ended)
        report.removed.extend(f"{host}: {path}" for path in host_report.removed)
    report.left.extend(left)


def _remove_directories(
    label: str, pending: Sequence[Act], acts: Mapping[int, Act], report: _ReportBuilder
) -> None:
    """Remove the run's directories outside the store."""
    for path in (act.fields.get("target") for act in pending):
        if not isinstance(path, str):
            continue  # not a record of ours
        existed = os.path.lexists(path)
        if not remove_private(path, label):
            report.left.append(
                f"{path}: run {label} did not create this directory; not removed"
            )
        elif existed:
            report.removed.append(path)


_UNDO_STEPS = (
    (
        ("remove-container", "remove-network", "remove-volume", "give-back"),
        _clean_engine,
    ),
    (("clear-host", "end-remote"), _clean_hosts),
    (("remove-directory",), _remove_directories),
)
"""The function that undoes an act, by the field ``undo`` of its intent, in this order.

All other faults, such as pauses and cut links, end with the run's processes.
"""


def _end_processes(label: str, acts: Mapping[int, Act], report: _ReportBuilder) -> None:
    """End the run's processes until none is left: a dying one may have started another."""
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
                report.left.append(f"pid {process.pid} of run {label}: {error.strerror}")
                return
            if (process.pid, process.start) not in ended:
                ended.add((process.pid, process.start))
                unrecorded_count -= target == "" and process.session == process.pid
                report.ended.append(Ended(label=label, pid=process.pid, what=target))
        elapsed_s = time.monotonic() - start
        if not processes and (unrecorded_count <= 0 or elapsed_s > _GRACE_S):
            return
        if elapsed_s > _WAIT_S:
            report.left += [f"pid {it.pid} of run {label} does not end" for it, _ in processes]
            return
        time.sleep(0.01)


def _process_trees(
    label: str, acts: Mapping[int, Act]
) -> list[tuple[tuple[int, int], ProcessTree]]:
    """The process trees of nodes: by their keepers, or by their cgroups if the keeper is gone."""
    trees = [((keeper.pid, keeper.start), tree) for keeper, tree in keepers(label)]
    living_keepers = {keeper for keeper, _ in trees}
    for act in acts.values():
        cgroup, result = act.fields.get("cgroup"), act.result or {}
        keeper = int(result.get("pid", 0)), int(result.get("start", 0))
        if cgroup and keeper not in living_keepers and os.path.isdir(cgroup):
            trees.append((keeper, ProcessTree(*keeper, str(cgroup))))
    return trees


def _end_tree(label: str, target: str, tree: ProcessTree, report: _ReportBuilder) -> bool:
    """End all processes of a node; False if one is left."""
    members = [process.pid for process in tree.members()]
    try:
        left = [f"pid {pid} of run {label} does not end" for pid in tree.kill(_WAIT_S)]
    except OSError as error:
        left = [f"{target or 'a node'} of run {label}: {error.strerror}"]
    report.left += left
    report.ended += [Ended(label=label, pid=pid, what=target) for pid in members if not left]
    return not left


def _unrecorded_count(acts: Mapping[int, Act]) -> int:
    """How many processes may have been started just now, without a ``done`` record.

    The environment of a new process becomes visible with a delay, which is long on a busy machine.
    So after a recent intent without ``done``, the search has to be repeated.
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
    """The run's other processes, each with the part of the run that it belongs to."""
    targets = _journaled_targets(acts)
    all_processes = list(procfs.processes())
    own_session = os.getsid(0)  # nodes have sessions of their own
    by_pid = {process.pid: process for process in all_processes}
    environments = {it.pid: procfs.environment_of(it.pid) for it in all_processes}
    labelled_pids = {pid for pid, it in environments.items() if it.get(procfs.LABEL) == label}
    processes = []
    for process in all_processes:
        if KEEPER_CGROUP in environments[process.pid]:
            continue  # a keeper ends with its node, and is needed until then
        target = targets.get((process.pid, process.start))
        if target is None and process.pid in labelled_pids and process.session != own_session:
            leader = by_pid.get(process.session)
            if leader is not None and leader.pid not in labelled_pids:
                continue  # a user's shell that has the variable set
            target = str(targets.get((process.session, leader.start if leader else 0), ""))
        if target is not None and process.pid != os.getpid():
            processes.append((process, target))
    return processes
