"""Finds all processes started by a node's program, and pauses, resumes or kills them together.

Neither sessions nor labels are enough to find these processes. PostgreSQL gives each backend its
own session, a daemon forks twice, and a program that sets its process title overwrites the
environment that holds the run's label. Two mechanisms find them all:

- The *keeper* is a small process that launches the program and can outlive splitbrain. It adopts
  orphaned descendants (``PR_SET_CHILD_SUBREAPER``), so all of the program's descendants stay under
  it. It exits once none is left, which shows that a kill is complete.
- If possible, the program gets its own cgroup, which the kernel can freeze and kill as a whole.
  Without a cgroup, processes are sent SIGSTOP repeatedly until none is running.

::

    cgroup = "/sys/fs/cgroup/splitbrain-1"
    environment = {KEEPER_CGROUP: cgroup}
    keeper = subprocess.Popen(command(["postgres", "-D", "data"]), env=environment, stdout=PIPE)
    keeper.stdout.readline()        # {"pid": 4242}, and later {"code": -9} (see ``keeper``)

    tree = ProcessTree(keeper.pid, procfs.read_process(keeper.pid).start, cgroup)
    tree.freeze();  assert tree.state().still;  tree.thaw();  assert tree.kill() == ()

This file also runs on SSH hosts, so it must work with only the Python 3.9 standard library.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.cgroups import Cgroup, is_frozen
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP

_BOOTSTRAP = "import sys; sys.path.append(sys.argv.pop(1)); import keeper; keeper.main()"
_FREEZE_S = 2.0
_KILL_STEP_S = 0.25
_KILL_S = 10.0
_POLL_S = 0.002
_EXIT_GRACE_S = 0.05
_QUIET_CHECKS = 2
_LISTINGS_MAX = 10


class TreeState(NamedTuple):
    """The combined state of all processes in a tree.

    Attributes:
        alive: the number of live processes.
        still: whether all of them are stopped or frozen.
    """

    alive: int
    still: bool


class ProcessTree:
    """The processes of one incarnation of a node. Methods block, usually for a few milliseconds.

    Args:
        keeper: the keeper's PID.
        start: the keeper's start time, which guards against PID reuse.
        cgroup: the directory of the program's cgroup, or empty if there is none.
    """

    def __init__(self, keeper: int, start: int, cgroup: str) -> None:
        self._keeper = keeper
        self._start = start
        self._cgroup = Cgroup(cgroup) if cgroup else None

    def members(self) -> list[procfs.Process]:
        """Return the keeper's live descendants, and any other processes in the cgroup."""
        return self._members(lambda _: None)

    def state(self) -> TreeState:
        """Return the combined state, checking each process because it may have changed cgroup."""
        members = self.members()
        has_hidden = not members and self._is_alive_after(_EXIT_GRACE_S)
        return TreeState(
            len(members) + has_hidden, not has_hidden and all(map(_is_stopped, members))
        )

    def resource_counts(self) -> dict[str, int]:
        return procfs.resource_counts(process.pid for process in self.members())

    def freeze(self, timeout_s: float = _FREEZE_S) -> bool:
        """Stop all processes. Return False if any is still running after ``timeout_s``.

        A new process can start during a scan, so without a cgroup, several scans in a row must find
        all processes stopped.
        """
        deadline = time.monotonic() + timeout_s
        if self._cgroup is not None:
            self._cgroup.freeze(timeout_s)
        quiet_checks = int(self._cgroup is not None)
        while quiet_checks < _QUIET_CHECKS:
            in_cgroup = set(self._cgroup_pids())

            def stop(process: procfs.Process, in_cgroup: set[int] = in_cgroup) -> None:
                # A traced process is also in state t while its tracer handles an event.
                is_stopped = process.state == "T" or is_frozen(process.pid)
                if process.pid not in in_cgroup and not is_stopped:
                    self._signal((process,), signal.SIGSTOP)

            members = self._members(stop)
            if members and all(map(_is_stopped, members)):
                quiet_checks += 1
                continue
            if not self._is_alive():
                return True
            if time.monotonic() > deadline:
                return False
            quiet_checks = 0
            for process in members:
                stop(process)
            time.sleep(_POLL_S)
        return True

    def thaw(self) -> None:
        """Resume all processes, except those in the cgroup that have stopped themselves."""
        if self._cgroup is not None:
            self._cgroup.thaw()
        in_cgroup = set(self._cgroup_pids())
        stopped = (process for process in self.members() if process.state in ("T", "t"))
        self._signal(
            (process for process in stopped if process.pid not in in_cgroup), signal.SIGCONT
        )

    def kill(self, timeout_s: float = _KILL_S) -> tuple[int, ...]:
        """Send SIGKILL to all processes until none is left. Return any PIDs alive at the timeout.

        Raises:
            PermissionError: a process belongs to another user.
        """
        deadline = time.monotonic() + timeout_s
        if self._cgroup is not None:
            self._kill_cgroup(self._cgroup)
        while self._is_alive():
            if self._has_keeper():
                # This stops a keeper that has not launched its program yet. Other keepers ignore
                # it.
                procfs.send_signal(self._keeper, self._start, signal.SIGTERM)
            # Stopped processes cannot fork or react to the death of their children.
            self.freeze(_KILL_STEP_S)
            members = self.members()
            self._signal(members, signal.SIGKILL)
            if self._cgroup is not None:
                self._kill_cgroup(self._cgroup)
            self._is_alive_after(_KILL_STEP_S)
            if time.monotonic() > deadline and self._is_alive():
                return tuple(process.pid for process in members) or (self._keeper,)
        if self._cgroup is not None:
            self._cgroup.remove()  # the keeper has usually removed it already
        return ()

    def _kill_cgroup(self, cgroup: Cgroup) -> None:
        """Kill the cgroup. This is usually sufficient, and is faster than scanning all processes."""
        cgroup.freeze(_KILL_STEP_S)
        cgroup.kill()
        self._signal(filter(None, map(procfs.read_process, cgroup.pids())), signal.SIGKILL)
        cgroup.thaw()  # in cgroup v1, frozen processes cannot die
        self._is_alive_after(_KILL_STEP_S)

    def _is_alive_after(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for all processes to exit, and return whether any is still alive."""
        deadline = time.monotonic() + seconds
        while self._is_alive():
            if time.monotonic() > deadline:
                return True
            time.sleep(_POLL_S)
        return False

    def _members(self, visit: Callable[[procfs.Process], None]) -> list[procfs.Process]:
        members = _descendants(self._keeper, visit) if self._has_keeper() else {}
        for pid in self._cgroup_pids():
            process = members.get(pid) or procfs.read_process(pid)
            if process is not None and process.alive:
                members[pid] = process
        return list(members.values())

    def _signal(self, processes: Iterable[procfs.Process], signum: signal.Signals) -> None:
        """Signal the process groups, which also reaches children that are still being forked.

        These groups contain no unrelated processes, because the program leads its own session.
        Until it has created that session, it is in the keeper's group, which is skipped, and the
        next scan finds it.
        """
        signalled_groups = {self._keeper}
        for process in processes:
            if process.group not in signalled_groups and procfs.is_running(
                process.pid, process.start
            ):
                signalled_groups.add(process.group)
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.group, signum)

    def _has_keeper(self) -> bool:
        return procfs.is_running(self._keeper, self._start)

    def _cgroup_pids(self) -> Iterator[int]:
        return self._cgroup.pids() if self._cgroup is not None else iter(())

    def _is_alive(self) -> bool:
        return self._has_keeper() or next(self._cgroup_pids(), None) is not None


def command(argv: Sequence[str]) -> list[str]:
    """Return the command line for a keeper that launches ``argv``."""
    directory = str(Path(__file__).parent)  # on an SSH host, this is inside the zip file
    return [sys.executable, "-I", "-S", "-c", _BOOTSTRAP, directory, *argv]


def _descendants(
    root: int, visit: Callable[[procfs.Process], None]
) -> dict[int, procfs.Process]:
    """Return the live descendants of a process.

    ``visit`` is called for each direct child as soon as it is found, because a process that only
    forks its successor may exit before the scan ends. For the same reason, the newest processes are
    scanned first. If one has exited since it was listed, its successor is in the next listing.
    """
    processes: dict[int, procfs.Process] = {}
    seen: set[int] = set()
    for _ in range(_LISTINGS_MAX):
        listed = set(map(int, filter(str.isdigit, os.listdir("/proc")))) - seen
        seen |= listed
        for pid in sorted(listed, reverse=True):
            process = procfs.read_process(pid)
            if process is not None and process.alive:
                processes[pid] = process
                if process.parent == root:
                    visit(process)
        if listed <= processes.keys():
            break
    children: dict[int, list[procfs.Process]] = {}
    for process in processes.values():
        if process.parent and process.parent not in processes:
            # The parent has just exited, so read the process again to get its new parent.
            process = procfs.read_process(process.pid) or process
        children.setdefault(process.parent, []).append(process)
    descendants: dict[int, procfs.Process] = {}
    pending = [root]
    while pending:
        for process in children.pop(pending.pop(), ()):
            descendants[process.pid] = process
            pending.append(process.pid)
    return descendants


def _is_stopped(process: procfs.Process) -> bool:
    return process.state in ("T", "t") or is_frozen(process.pid)


def keepers(label: str) -> Iterator[tuple[procfs.Process, ProcessTree]]:
    """Yield a run's live keepers, each with its process tree.

    Keepers are found by their label, which, unlike that of a node's program, is never erased.
    """
    for process in procfs.processes():
        environment = procfs.environment_of(process.pid)
        if environment.get(procfs.LABEL) == label and KEEPER_CGROUP in environment:
            yield process, ProcessTree(process.pid, process.start, environment[KEEPER_CGROUP])
