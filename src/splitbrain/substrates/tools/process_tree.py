"""All processes that a node's program has started; they are paused, resumed and killed together.

Neither sessions nor labels are enough to find them.  PostgreSQL gives each backend its own session,
a daemon forks twice, and a program that sets its title overwrites the environment with the run's
label.  Two things find them all:

- The *keeper*, a small process that launches the program and outlives the tool.  It adopts orphaned
  descendants (``PR_SET_CHILD_SUBREAPER``), so all descendants of the program stay below it.  It
  ends when none of them is left, which shows that a kill is complete.
- The program's own cgroup, if one can be created: the kernel freezes and kills it as a whole.
  Without a cgroup, processes are stopped by signals, until none of them runs.

::

    cgroup = "/sys/fs/cgroup/splitbrain-1"
    environment = {KEEPER_CGROUP: cgroup}
    keeper = subprocess.Popen(command(["postgres", "-D", "data"]), env=environment, stdout=PIPE)
    keeper.stdout.readline()        # {"pid": 4242}, and at its end {"code": -9}: see ``keeper``

    tree = ProcessTree(keeper.pid, procfs.read_process(keeper.pid).start, cgroup)
    tree.freeze();  assert tree.state().still;  tree.thaw();  assert tree.kill() == ()

This file also runs on hosts, so it needs only the standard library of Python 3.9.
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


class TreeState(NamedTuple):
    """The state of all processes together.

    Attributes:
        alive: the number of living processes.
        still: all of them are stopped or frozen.
    """

    alive: int
    still: bool


class ProcessTree:
    """The processes of one incarnation of a node; calls block, usually for a few milliseconds.

    Args:
        keeper: the keeper's pid; with ``start``, which process that is.
        cgroup: the directory of the program's cgroup; empty for none.
    """

    def __init__(self, keeper: int, start: int, cgroup: str) -> None:
        self._keeper = keeper
        self._start = start
        self._cgroup = Cgroup(cgroup) if cgroup else None

    def members(self) -> list[procfs.Process]:
        """The living descendants of the keeper, and all other processes in the cgroup."""
        return self._members(lambda _: None)

    def state(self) -> TreeState:
        """The state of all processes; each may have moved to a cgroup of its own."""
        members = self.members()
        has_hidden = not members and self._is_alive_after(_EXIT_GRACE_S)
        return TreeState(
            len(members) + has_hidden, not has_hidden and all(map(_is_stopped, members))
        )

    def freeze(self, timeout_s: float = _FREEZE_S) -> bool:
        """Stop all processes; False if one still runs after ``timeout_s``.

        A process may start while the others are checked.  So without a cgroup all must be stopped
        in several checks in a row.
        """
        deadline = time.monotonic() + timeout_s
        if self._cgroup is not None:
            self._cgroup.freeze(timeout_s)
        quiet_checks = int(self._cgroup is not None)
        while quiet_checks < _QUIET_CHECKS:
            in_cgroup = set(self._cgroup_pids())

            def stop(process: procfs.Process, in_cgroup: set[int] = in_cgroup) -> None:
                if process.pid not in in_cgroup and not _is_stopped(process):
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
        """Let all processes continue, except those in the cgroup that have stopped themselves."""
        if self._cgroup is not None:
            self._cgroup.thaw()
        in_cgroup = set(self._cgroup_pids())
        stopped = (process for process in self.members() if process.state in ("T", "t"))
        self._signal(
            (process for process in stopped if process.pid not in in_cgroup), signal.SIGCONT
        )

    def kill(self, timeout_s: float = _KILL_S) -> tuple[int, ...]:
        """SIGKILL all processes until none is left; returns the pids that are left after the timeout.

        Raises:
            PermissionError: a process belongs to another user.
        """
        deadline = time.monotonic() + timeout_s
        if self._cgroup is not None:
            self._kill_cgroup(self._cgroup)
        while self._is_alive():
            if self._has_keeper():
                # This ends a keeper that has not launched its program yet; others ignore it.
                procfs.send_signal(self._keeper, self._start, signal.SIGTERM)
            # Stopped processes cannot fork, nor react to the death of their children.
            self.freeze(_KILL_STEP_S)
            members = self.members()
            self._signal(members, signal.SIGKILL)
            if self._cgroup is not None:
                self._kill_cgroup(self._cgroup)
            self._is_alive_after(_KILL_STEP_S)
            if time.monotonic() > deadline and self._is_alive():
                return tuple(process.pid for process in members) or (self._keeper,)
        if self._cgroup is not None:
            self._cgroup.remove()  # usually the keeper has done that already
        return ()

    def _kill_cgroup(self, cgroup: Cgroup) -> None:
        """Kill the cgroup, which is usually enough, and faster than a search of all processes."""
        cgroup.freeze(_KILL_STEP_S)
        cgroup.kill()
        self._signal(filter(None, map(procfs.read_process, cgroup.pids())), signal.SIGKILL)
        cgroup.thaw()  # in v1, frozen processes do not die
        self._is_alive_after(_KILL_STEP_S)

    def _is_alive_after(self, seconds: float) -> bool:
        """Wait at most that long for the last process to end; whether one is still alive then."""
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
        """Signal their process groups, which also reaches processes that are being forked.

        These groups have no other members, because the program leads its own session.  Before it
        does, it is in the keeper's group, and is found in the next check.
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
    """The command line of a keeper that launches ``argv``."""
    directory = str(Path(__file__).parent)  # also within the zip file on a host
    return [sys.executable, "-I", "-S", "-c", _BOOTSTRAP, directory, *argv]


def _descendants(
    root: int, visit: Callable[[procfs.Process], None]
) -> dict[int, procfs.Process]:
    """The living descendants of a process.

    ``visit`` is called at once for each of its children, because a process that only starts its
    successor is gone before the search ends.  For the same reason the youngest processes come
    first.
    """
    processes: dict[int, procfs.Process] = {}
    for pid in sorted(map(int, filter(str.isdigit, os.listdir("/proc"))), reverse=True):
        process = procfs.read_process(pid)
        if process is not None and process.alive:
            processes[pid] = process
            if process.parent == root:
                visit(process)
    children: dict[int, list[procfs.Process]] = {}
    for process in processes.values():
        if process.parent and process.parent not in processes:
            # Its parent has just ended: read the new one.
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
    """The living keepers of a run, each with its process tree.

    Unlike the label of a node's program, nothing can erase theirs.
    """
    for process in procfs.processes():
        environment = procfs.environment_of(process.pid)
        if environment.get(procfs.LABEL) == label and KEEPER_CGROUP in environment:
            yield process, ProcessTree(process.pid, process.start, environment[KEEPER_CGROUP])
