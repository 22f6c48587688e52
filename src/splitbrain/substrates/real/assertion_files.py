"""Collects what a node's processes write to the file for their assertions.

Some SDKs empty that file when a process starts, so a ``Spool`` gives each process its own. Its path
stays the same, because a container would have to be recreated to change its environment.

The SDK for C++ buffers its lines until the buffer is full or the process exits. A process therefore
counts as *buffering* while it has its file open, unless its output shows that it flushes. Killing it
is reported in the verdict, and the lines that it writes during the final shutdown count. Where the
spool can read the buffer itself, its lines count at once, and the final shutdown is irrelevant.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HostError
from splitbrain.substrates.real.assertion_format import AssertionReader, note_damage
from splitbrain.substrates.real.assertion_variable import programs_without_variable
from splitbrain.substrates.tools.pieces import Piece, Tail

if TYPE_CHECKING:
    from splitbrain.substrates.tools.spool import Spool

_APPENDING_SDKS: Final = frozenset(("Java", "Python"))
_FLUSHING_SDKS: Final = _APPENDING_SDKS | {"Go", "Rust"}
_BUFFER_BYTES_MIN: Final = 4096
_DOWNLOAD_INTERVAL_S: Final = 0.1
_TIME_ERROR_S: Final = 0.05
"""With fuse-overlayfs, the time of the same modification can be reported with small differences."""


class _Writer:
    """What is known about the process that writes one file.

    Attributes:
        is_complete: whether all that it wrote before the final shutdown has been read.
    """

    def __init__(self, node: str) -> None:
        self.reader = AssertionReader(node)
        self.state = Piece(0)
        self.size = 0
        self.has_whole_lines = self.is_complete = False
        self._has_flushed = False
        self._node = node

    def record(self, piece: Piece) -> None:
        self.state = piece._replace(data=b"", was_overwritten=False)
        if piece.data:
            self.size += len(piece.data)
            self.has_whole_lines = piece.data.endswith(b"\n")
            self._has_flushed |= piece.is_open and self.size < _BUFFER_BYTES_MIN

    def read_buffers(self, found: NodeAssertions) -> None:
        """Add the whole lines in the buffers. They are read again if they reach the file."""
        lines = NodeAssertions(found.violations, found.declared, found.met)  # without damage
        for buffer in self.state.buffers:
            reader = (
                copy.deepcopy(self.reader) if self.is_visible else AssertionReader(self._node)
            )
            reader.read(buffer.encode("latin-1"), lines)

    def complete(self, found: NodeAssertions) -> None:
        """Read the file as if it ended with the content of its only buffer."""
        reader = copy.deepcopy(self.reader)
        reader.read(self.state.buffers[0].encode("latin-1"), found)
        reader.finish(found)
        self.is_complete = True

    @property
    def is_visible(self) -> bool:
        """Whether the rest of the file is known. After a fork, several buffers may continue it."""
        return len(self.state.buffers) == 1

    @property
    def is_cpp(self) -> bool:
        """Its first line may still be buffered, but only this SDK changes the file's mode."""
        language = self.reader.language
        return language == "C++" if language else self.state.has_new_mode

    @property
    def is_pending(self) -> bool:
        return self.state.is_open and not self.is_complete

    @property
    def may_buffer(self) -> bool:
        return self.is_pending and self.reader.language not in _FLUSHING_SDKS

    @property
    def is_buffering(self) -> bool:
        return self.may_buffer and (self.is_cpp or not self._has_flushed)


class AssertionFile:
    """The file of one node. This base class reads only the pieces that are passed to ``add``.

    Attributes:
        path: the file's path as the program sees it.
        needs_stop: whether the final shutdown has begun, and may flush some lines.
    """

    def __init__(self, node: str, path: str = "") -> None:
        self.path = path
        self.needs_stop = False
        self._node = node
        self._found = NodeAssertions()
        self._late = NodeAssertions()
        """What has arrived during the final shutdown, and counts only if another run follows."""
        self._writers: dict[int, _Writer] = {}
        self._has_output = self._has_foreign_writer = self._has_skipped_buffers = False
        self._buffering_at_shutdown: set[int] | None = None

    def skip(self, text: str) -> None:
        """Name something in the verdict that does not count."""
        if text not in self._found.skipped:
            self._found.skipped.append(text)

    async def before_start(self) -> None:
        """Prepare for the next incarnation."""

    async def collect(self) -> None:
        """Read all that has been written."""
        self._poll()

    async def close(self) -> None:
        """Stop reading."""

    def take(self) -> NodeAssertions:
        """Return what is new since the previous call."""
        self._poll()
        found, self._found = self._found, NodeAssertions()
        return found

    def buffering(self) -> dict[int, int]:
        """Return the current sizes of the files whose processes are buffering, by number."""
        self._poll()
        return {
            number: each.size for number, each in self._writers.items() if each.is_buffering
        }

    def before_kill(self) -> None:
        writers = [self._writers[number] for number in self.buffering()]
        if not all(writer.is_visible for writer in writers):
            self._skip_buffers("when it was killed")
        elif writers:
            self._has_skipped_buffers = True
            self.skip(f"any assertions that {self._node} evaluated just before it was killed")

    async def check_variable(self, pids: Collection[int]) -> None:
        """Report an SDK in these processes that cannot write its assertions anywhere."""
        self._poll()
        if not pids or any(writer.state.is_open for writer in self._writers.values()):
            return  # a program that changes its title may have erased the variable from /proc
        for name in await asyncio.to_thread(programs_without_variable, pids):
            self.skip(
                f"any assertions of {name} on {self._node}, because its environment does not "
                f"have {OUTPUT_VARIABLE}"
            )

    async def after_stop(self, buffering: dict[int, int], *, has_exited: bool) -> None:
        """Report the buffers that a stop may have discarded.

        Args:
            buffering: the result of ``buffering`` before the stop.
            has_exited: whether all processes have exited normally.
        """
        await self.collect()
        for number, size in buffering.items():
            writer = self._writers[number]
            is_flushed = writer.size > size and writer.has_whole_lines
            if not (writer.state.is_open or is_flushed or has_exited):
                self._skip_buffers("when it stopped")

    def begin_shutdown(self) -> None:
        """From now on, count only the failures that may have been buffered before."""
        for number in self.buffering():
            if self._writers[number].is_visible:
                self._writers[number].complete(self._found)
        self._buffering_at_shutdown = {
            number for number, writer in self._writers.items() if writer.is_buffering
        }
        self.needs_stop = any(writer.may_buffer for writer in self._writers.values())

    def begin_run(self) -> None:
        """Count all failures again, if an earlier run has left the node running."""
        self._found.violations += self._late.violations
        self._late = NodeAssertions()
        self._buffering_at_shutdown, self.needs_stop = None, False
        for writer in self._writers.values():
            writer.is_complete = False

    def finish(self) -> None:
        """Account for all that is incomplete at the end of the run."""
        if self.buffering():
            self._skip_buffers("at the end of the run")
        states = [writer.state for writer in self._writers.values() if writer.is_pending]
        self.add(state._replace(is_open=False) for state in states)
        if self._has_foreign_writer and not self._has_output:
            self.skip(
                f"any assertions of {self._node} from the SDK for C++, which must own its file. "
                "Run splitbrain as root or as the node's user"
            )

    def add(self, pieces: Iterable[Piece]) -> None:
        for piece in pieces:
            if piece.error:
                note_damage(self._found, self._node, f"could not be read: {piece.error}")
            else:
                self._add(piece)

    def _add(self, piece: Piece) -> None:
        if piece.file not in self._writers:
            self._writers[piece.file] = _Writer(self._node)
        writer = self._writers[piece.file]
        found = self._late if writer.is_complete else self._found
        failure_count = len(found.violations)
        if piece.was_overwritten:
            note_damage(found, self._node, "was emptied or overwritten while the node ran")
            writer.reader.finish(found)
        writer.record(piece)
        writer.reader.read(piece.data, found)
        writer.read_buffers(found)
        self._has_output |= bool(piece.data or piece.buffers)
        self._has_foreign_writer |= piece.is_foreign
        if writer.is_complete:
            return
        if piece.has_forked and writer.is_cpp:
            self.skip(
                f"any assertions that forked children of {self._node} had buffered when they "
                "ended. With the SDK for C++, call fflush(NULL) before _exit"
            )
        if not piece.is_open:
            self._end_writer(writer)
        if self._buffering_at_shutdown is not None:
            self._qualify(failure_count, was_buffered=piece.file in self._buffering_at_shutdown)

    def _end_writer(self, writer: _Writer) -> None:
        writer.reader.finish(self._found)
        if writer.is_cpp and not writer.has_whole_lines and not self._has_skipped_buffers:
            self._skip_buffers("when it stopped")
        if writer.state.is_shared and writer.reader.language not in _APPENDING_SDKS:
            self.skip(
                f"any assertions that processes of {self._node} overwrote in a shared file"
            )

    def _qualify(self, start: int, *, was_buffered: bool) -> None:
        """Handle the failures from index ``start``, which have arrived during the final shutdown."""
        violations = self._found.violations
        late = violations[start:]
        del violations[start:]
        for violation in late:
            if was_buffered:
                text = f"{violation.text}, in a line that was flushed when the node stopped"
                violations.append(violation._replace(text=text))
            else:
                self._late.violations.append(violation)
                self.skip(
                    f"a failure on {self._node} during the final shutdown: {violation.text}"
                )

    def _skip_buffers(self, when: str) -> None:
        self._has_skipped_buffers = True
        text = f"any assertions that {self._node} had buffered but not flushed {when}"
        if any(writer.is_cpp for writer in self._writers.values()):
            text += ". With the SDK for C++, call fflush(NULL) regularly"
        self.skip(text)

    def _poll(self) -> None:
        """Read what is available without waiting."""


class LocalAssertionFile(AssertionFile):
    """A file on this machine."""

    def __init__(self, node: str, path: str, local_path: str) -> None:
        super().__init__(node, path)
        self._local_path = local_path
        self._spool: Spool | None = None

    def create(self) -> None:
        from splitbrain.substrates.tools.spool import Spool  # it requires Linux

        try:
            self._spool = self._spool or Spool(self._local_path)
        except OSError as error:
            raise HostError(
                f"node {self._node}: cannot create {self._local_path}: {error.strerror}. Set "
                "TMPDIR to a writable directory"
            ) from error

    async def before_start(self) -> None:
        self.create()

    async def close(self) -> None:
        if self._spool is not None:
            self._spool.close()

    def _poll(self) -> None:
        if self._spool is not None:
            self.add(self._spool.take())


class RemoteAssertionFile(AssertionFile):
    """A file on an SSH host, whose supervisor sends the pieces.

    Args:
        flush: returns once all pieces have been passed to ``add``.
    """

    def __init__(self, node: str, path: str, flush: Callable[[], Awaitable[object]]) -> None:
        super().__init__(node, path)
        self._flush = flush

    async def collect(self) -> None:
        try:
            await self._flush()
        except HostError as error:
            self.skip(f"the last assertions of {self._node}: {error}")


class DownloadedAssertionFile(AssertionFile):
    """A file in an existing container, which belongs to the user and is therefore never changed.

    Its processes share it. If it has been modified without growing, one of them has emptied it.

    Args:
        download: returns the file's content, size and modification time.
    """

    def __init__(
        self, node: str, path: str, download: Callable[[], Awaitable[tuple[bytes, int, float]]]
    ) -> None:
        super().__init__(node, path)
        self._download = download
        self._tail = Tail()
        self._size, self._modified_s = -1, 0.0
        self._start_count = 0
        self._is_starting = self._was_starting = False
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def follow(self, *, is_running: bool) -> None:
        """Start reading. The failures that the file has now are not caused by this run."""
        await self.collect()
        if not is_running:
            self._end_incarnation()
        for violation in self._found.violations:
            self.skip(f"a failure on {self._node} before this run: {violation.text}")
        self._found.violations.clear()
        self._task = asyncio.create_task(self._follow())

    async def _follow(self) -> None:
        while True:
            await asyncio.sleep(_DOWNLOAD_INTERVAL_S)
            with contextlib.suppress(HostError):  # the file may have shrunk during the download
                await self._read()

    async def before_restart(self) -> None:
        await self.collect()
        self._end_incarnation()

    def _end_incarnation(self) -> None:
        self.add([Piece(self._start_count)])
        self._start_count += 1
        self._is_starting = True

    async def collect(self) -> None:
        try:
            await self._read()
        except HostError as error:
            self.skip(f"any assertions of {self._node}: {error}")

    async def _read(self) -> None:
        async with self._lock:
            with contextlib.suppress(FileNotFoundError):
                self._compare(*await self._download())

    def _compare(self, content: bytes, size: int, modified_s: float) -> None:
        is_rewritten = modified_s > self._modified_s + _TIME_ERROR_S and size <= self._size
        self._size, self._modified_s = size, modified_s
        data = None if is_rewritten else self._tail.advance(content[self._tail.start :])
        if data is None:
            is_rewritten = True
            self._tail = Tail()
            data = self._tail.advance(content) or b""
        # A starting program may empty the file once. Two downloads can each see a part of that.
        is_damaged = is_rewritten and not (self._is_starting or self._was_starting)
        self._was_starting = self._is_starting
        self._is_starting &= not (data or is_rewritten)
        self.add([Piece(self._start_count, data, is_open=True, was_overwritten=is_damaged)])

    def finish(self) -> None:
        super().finish()
        if self._size < 0:
            self.skip(
                f"any assertions of {self._node}, because {self.path} is missing or on a tmpfs"
            )

    async def close(self) -> None:
        if self._task is not None:
            async with self._lock:  # a canceled download would leave its connection open
                await end_tasks([self._task])
