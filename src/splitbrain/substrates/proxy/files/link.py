"""The link from a program to its files: a Unix socket at which its tracer reports changes."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import time
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from splitbrain.substrates.proxy import HeldCall
from splitbrain.substrates.proxy.files import (
    BUSY,
    FILE,
    OUTLASTED,
    SQLITE_STEP,
    FileChange,
    FileReport,
)
from splitbrain.substrates.proxy.files.calls import FileCall, FileCalls
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.substrates.proxy.watch import CallWatch

_DECODER = msgspec.json.Decoder(FileReport)


class _WaitingThread:
    """Implements ``HoldingGate``. Only a kill, the disk or a lock can make a change fail.

    Attributes:
        is_locked_out: whether the tracer takes the lock that the thread wants.
    """

    def __init__(
        self, tracer: asyncio.StreamWriter, number: int, on_kill: Callable[[], None]
    ) -> None:
        self._tracer = tracer
        self._number = number
        self._on_kill = on_kill
        self.is_locked_out = False

    def release(self, *arguments: str) -> None:
        if self._number and not self._tracer.is_closing():
            self._tracer.write(f"{' '.join((str(self._number), *arguments))}\n".encode())

    def drop(self) -> None:
        self._on_kill()
        self.release()

    def answer_with_error(self, error: str, *, is_lasting: bool) -> None:
        name, *times_s = error.split()
        self.is_locked_out = name == BUSY
        self.release(*times_s)

    def copy(self) -> tuple[str, bytes]:
        return "", b""


@dataclass
class _LockedCommit:
    """A commit that was reported at its lock. ``result`` is that of the first try to take it."""

    call: HeldCall
    thread: int
    gate: _WaitingThread
    result: int = 0


class FileLink:
    """Programs can share files, so all links of a proxy have the same ``names``."""

    def __init__(
        self, name: str, watch: CallWatch, names: FileNames, *, has_logs: bool = True
    ) -> None:
        self._name = name
        self._watch = watch
        self._names = names
        self._calls = FileCalls(names, has_logs=has_logs)
        self._pending: dict[int | str, HeldCall] = {}
        """The unfinished calls by thread, and the commits that await an unlock by database."""
        self._committing: dict[int, str] = {}
        """The database of each thread that is writing the last frame of such a commit."""
        self._locked: _LockedCommit | None = None
        self._noticed: set[tuple[str, str]] = set()

    async def listen(self, path: str) -> asyncio.Server:
        return await asyncio.start_unix_server(self._serve, path, limit=1 << 20)

    def begin_attempt(self) -> None:
        self._pending.clear()
        self._committing.clear()
        self._locked = None
        self._noticed.clear()
        self._names.begin_attempt()
        self._calls.forget_transactions()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while (line := await reader.readline()).endswith(b"\n"):
                report = _DECODER.decode(line)
                thread = _WaitingThread(writer, report.number, self._abandon_all)
                call = (
                    self._call_at(report, thread) if self._name in self._watch.links else None
                )
                if call is None or not self._watch.offer(call, thread):
                    thread.release()
        self._abandon_all()

    def _call_at(self, report: FileReport, gate: _WaitingThread) -> HeldCall | None:
        """Return the side of a call at which the thread can be held, if there is one."""
        if report.is_unlocked:
            self._end_locked_commit(is_awaited=report.is_awaited)
            return None
        if report.result is not None:
            self._note_lock_result(report.thread, report.result)
            database = self._committing.pop(report.thread, "")
            has_commit_failed = database and report.result < 0
            return self._end(database if has_commit_failed else report.thread, report.result)
        if report.change is None:
            self._abandon_all()
            return None
        if report.change.kind == "unlock":
            return self._end(report.change.database, 0)
        if report.change.kind == "lock":
            return self._begin_at_lock(report.thread, report.change, gate)
        return self._begin(report.thread, report.change)

    def _begin_at_lock(
        self, thread: int, lock: FileChange, gate: _WaitingThread
    ) -> HeldCall | None:
        commit = self._request_of(self._calls.commit_after(lock))
        if self._locked or not self._watch.awaits_lock(commit):
            return None
        self._locked = _LockedCommit(commit, thread, gate)
        return commit

    def _note_lock_result(self, thread: int, result: int) -> None:
        locked = self._locked
        if locked and locked.thread == thread:
            locked.thread, locked.result = 0, result
            if not locked.gate.is_locked_out:
                self._end_locked_commit()

    def _end_locked_commit(self, *, is_awaited: bool = False) -> None:
        """The real commit is another call, so this one has either failed or never happened."""
        locked, self._locked = self._locked, None
        if locked is None:
            return
        call = replace(locked.call, side="abandoned", time_ns=time.monotonic_ns())
        if locked.gate.is_locked_out and locked.result < 0:
            status = OUTLASTED if is_awaited else errno.errorcode[-locked.result]
            call = replace(call, side="reply", outcome="error", status=status, may_write=False)
        self._watch.offer(call, None)

    def _request_of(self, call: FileCall) -> HeldCall:
        return HeldCall(
            number=next(self._watch.numbers),
            side="request",
            link=self._name,
            protocol=call.protocol,
            signature=call.signature,
            writes=call.changes,
            may_write=call.changes and call.protocol == FILE,
            has_reply=call.protocol in (FILE, SQLITE_STEP),
            time_ns=time.monotonic_ns(),
            errors=call.errors,
            request_digests=call.digests,
        )

    def _begin(self, thread: int, change: FileChange) -> HeldCall | None:
        call = self._calls.call_of(change)
        if call is None:
            return None
        held = self._request_of(call)
        if not held.has_reply:  # a notice
            if (call.protocol, call.signature) not in self._noticed:
                self._noticed.add((call.protocol, call.signature))
                self._watch.offer(held, None)
            return None
        key = change.database if call.ends_at_unlock else thread
        if key in self._pending:  # SQLite can repeat the last frame, to fill a sector
            return None
        if call.ends_at_unlock:
            self._committing[thread] = change.database
        self._pending[key] = held
        return held

    def _end(self, key: int | str, result: int) -> HeldCall | None:
        call = self._pending.pop(key, None)
        if call is None:
            return None
        call = replace(call, side="reply", time_ns=time.monotonic_ns())
        if result < 0:
            status = errno.errorcode.get(-result, "")
            return replace(call, outcome="error", status=status, may_write=False)
        return replace(call, outcome="data")

    def _abandon_all(self) -> None:
        """The program has been killed."""
        self._end_locked_commit()
        for call in self._pending.values():
            self._watch.offer(
                replace(call, side="abandoned", time_ns=time.monotonic_ns()), None
            )
        self._pending.clear()
        self._calls.forget_transactions()
