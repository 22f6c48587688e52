"""The client of the ``watch`` workload, which keeps a watch open from one operation to the next."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import re
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import Any, Final, Self

import msgspec

from splitbrain.checkers.runs.earned import BUFFERED
from splitbrain.checkers.watch.feed import WRITE_FUNCTIONS, Change, changes_of
from splitbrain.contracts.revisions import REVISION, with_revision
from splitbrain.contracts.watch import Compacted, WatchBatch, WatchEvent, WatchStart
from splitbrain.contracts.witness_keys import NO_WITNESS
from splitbrain.errors import NOT_REPORTED, Definite, HarnessError, Undetermined
from splitbrain.history.history import freeze
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient, close_session

NO_EVENTS: Final = "no-events"
NO_WRITE_MANY: Final = "no-write-many"

_PREFIX: Final = "watch-"
_KEY: Final = re.compile(rf"{_PREFIX}(\d+)$")
"""Matches the end of a key, which may also have the prefix of the run."""
_POLL_S: Final = 0.5
"""How long one operation collects responses."""
_RESUME_S: Final = 3.0
"""How long ``resume`` may wait for its first response. Sharded MongoDB takes about a second."""
_LINGER_S: Final = 0.005
"""An operation that has received a response ends after this much silence."""
_RETRY_S: Final = 0.1
_CLOSE_S: Final = 1.0

_Entries = list[dict[str, Any]]


class _Shared:
    """What the clients of a run have observed together.

    Attributes:
        revisions: the revisions of the known writes, in ascending order.
        awaited: the changes that were or may have been acknowledged, but were not yet delivered.
    """

    def __init__(self) -> None:
        self.revisions: list[int] = []
        self.awaited: set[Change] = set()

    def add(self, revision: int) -> None:
        position = bisect_left(self.revisions, revision)
        if self.revisions[position : position + 1] != [revision]:
            self.revisions.insert(position, revision)

    def start(self, back: int) -> int | None:
        """Return the revision that is ``back`` known revisions before the next one."""
        if not self.revisions:
            return None
        return (
            self.revisions[-min(back, len(self.revisions))] if back else self.revisions[-1] + 1
        )


class _Stream:
    """One call of a session's ``watch``. It reads ahead by two batches at most.

    Attributes:
        start: the start of the stream, until its first response has been recorded.
        error: what ended the stream.
    """

    def __init__(self, session: Any, start: WatchStart) -> None:
        self.start: WatchStart | None = start
        self.error: Exception | None = None
        self._items: asyncio.Queue[WatchBatch | Exception] = asyncio.Queue(1)
        self._task = asyncio.create_task(self._read(session, start))

    async def _read(self, session: Any, start: WatchStart) -> None:
        try:
            batches = session.watch(_PREFIX, start)
            if inspect.isawaitable(batches):  # the session runs in a thread
                batches = await batches
            if not inspect.isasyncgen(batches):
                raise HarnessError(
                    f"the client's watch method returned {batches!r}, but it must be a "
                    "generator that yields WatchBatch objects"
                )
            async with contextlib.aclosing(batches):
                async for batch in batches:
                    if self._task.cancelling():  # the driver has swallowed the cancellation
                        return
                    await self._items.put(_validated(batch))
            raise Definite("watch-ended", "the server closed the watch")
        except Exception as error:  # noqa: BLE001  # raised by the next operation
            if not self._task.cancelling():
                await self._items.put(error)

    async def next(self, timeout_s: float) -> WatchBatch | None:
        """Return the next batch, or None after the timeout or at the end of the stream."""
        if self.error is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    item = await self._items.get()
                if isinstance(item, WatchBatch):
                    return item
                self.error = item
        return None

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task], timeout=_CLOSE_S)


def _validated(batch: Any) -> WatchBatch:
    if isinstance(batch, WatchBatch):
        events = list(batch.events)
        if (
            isinstance(batch.progress, int | None)
            and isinstance(batch.token, str | None)
            and all(isinstance(event, WatchEvent) for event in events)
            and all(isinstance(e.revision, int) and isinstance(e.key, str) for e in events)
        ):
            return WatchBatch(events, batch.progress, batch.token)
    raise HarnessError(
        f"the client's watch method yielded {batch!r}, but it must yield a WatchBatch of "
        "WatchEvent objects, in which revisions are integers, and keys and tokens are strings"
    )


class WatchClient(SessionClient):
    """Runs the operations of a writer or a watcher.

    A watcher's operations never have an unknown outcome, so its client lasts for the whole test.

    Args:
        atomic: whether a batch contains all events of its revisions.
        catch_up_s: the time limit of the ``catch-up`` operation.
        awaits_resumption: whether ``resume`` waits longer than a poll for its first response.
    """

    def __init__(
        self,
        opener: Callable[[str], Awaitable[Any]],
        *,
        atomic: bool,
        catch_up_s: float,
        awaits_resumption: bool = True,
    ) -> None:
        super().__init__(opener)
        self._atomic = atomic
        self._catch_up_s = catch_up_s
        self._resume_s = _RESUME_S if awaits_resumption else _POLL_S
        self._shared = _Shared()
        self._node = ""
        self._stream: _Stream | None = None
        self._follows_gap = True
        self._move_to(None)

    def _move_to(self, revision: int | None) -> None:
        """Set the position from which the next stream begins."""
        self._revision = revision
        self._reached = None if revision is None else revision - 1
        self._token: str | None = None

    async def open(self, node: str) -> Self:
        client = await super().open(node)
        client._node = node
        return client

    async def invoke(self, op: Op) -> Op:
        if op.f in WRITE_FUNCTIONS:
            return await self._write(op)
        if op.f in ("write-witness", "read-witness"):
            return msgspec.structs.replace(op, type="ok", value=await self._witness(op))
        if op.f in ("watch", "resume"):
            is_interrupted = self._stream is not None
            await self._disconnect()
            if is_interrupted:
                # It might take the response to an abandoned request for that of the next one.
                await self._drop_session()
        elif op.f not in ("poll", "catch-up"):
            raise HarnessError(f"unknown operation {op.f!r} in the watch workload")
        if op.f == "watch":
            self._move_to(None if op.value == "now" else self._shared.start(op.value))
        ext = None if self._stream is None else {BUFFERED: True}
        if op.f == "catch-up":
            entries = await self._catch_up()
        else:
            entries = await self._poll(self._resume_s if op.f == "resume" else _POLL_S)
        return msgspec.structs.replace(op, type="ok", value=entries, ext=ext)

    async def close(self) -> None:
        await self._disconnect()
        await super().close()

    # --- writing ------------------------------------------------------------------------------

    async def _write(self, op: Op) -> Op:
        changes = changes_of(op)
        self._shared.awaited.update(changes)
        try:
            completion = await with_revision(super().invoke(op))
        except BaseException:
            self._shared.awaited.difference_update(changes)
            raise
        if completion.ext and REVISION in completion.ext:
            self._shared.add(completion.ext[REVISION])
        return completion

    async def _do(self, session: Any, op: Op) -> Any:
        if op.f == "write":
            await session.put(f"{_PREFIX}{op.key}", op.value)
        elif op.f == "delete":
            await session.delete(f"{_PREFIX}{op.key}")
        elif hasattr(session, "write_many"):
            await session.write_many(_PREFIX, {str(key): value for key, value in op.value})
        else:
            raise Definite(NO_WRITE_MANY, "the client cannot write several keys at once")
        return op.value

    async def _witness(self, op: Op) -> Any:
        """Write or read a witness key, which no watch covers. It needs the optional method ``get``."""
        key = f"witness-{op.key}"
        if op.f == "read-witness":
            return await self._session.get(key)
        try:
            await self._session.get(key)
        except (AttributeError, NotImplementedError, HarnessError) as error:
            raise Definite(NO_WITNESS, "the client has no get method") from error
        await self._session.put(key, op.value)
        return op.value

    # --- watching -----------------------------------------------------------------------------

    async def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            await stream.close()

    async def _drop_session(self) -> None:
        session, self._session = self._session, None
        with contextlib.suppress(Exception):
            await asyncio.wait_for(close_session(session), _CLOSE_S)

    async def _poll(self, first_response_s: float = _POLL_S) -> _Entries:
        """Return the next responses of the watch, after resuming it if necessary.

        Raises:
            Definite: nothing was received.
        """
        stream = self._stream = self._stream or await self._connect()
        clock = asyncio.get_running_loop().time
        started = clock()
        deadline = started + first_response_s
        entries: _Entries = []
        while (left_s := deadline - clock()) > 0:
            batch = await stream.next(min(left_s, _LINGER_S) if entries else left_s)
            if batch is None:
                break
            if not batch.events and batch.progress is None and batch.token is None:
                continue
            if stream.start is not None:
                start = msgspec.structs.asdict(stream.start)
                entries.append({"start": {k: v for k, v in start.items() if v is not None}})
                stream.start = None
            entries.append(self._receive(batch))
            deadline = started + _POLL_S
        if entries:  # the next operation reports any error
            return entries
        if stream.error is None:
            raise Definite(NO_EVENTS)
        await self._disconnect()
        raise await self._failure(stream.error)

    async def _connect(self) -> _Stream:
        if self._session is None:
            try:
                self._session = await self._opener(self._node)
            except HarnessError:
                raise
            except Exception as error:
                await asyncio.sleep(_RETRY_S)
                raise Definite("no-client", str(error)) from error
        if self._token is not None:
            return _Stream(self._session, WatchStart(token=self._token))
        return _Stream(self._session, WatchStart(revision=self._revision))

    async def _failure(self, error: Exception) -> Exception:
        """Prepare for the next stream, and return the exception that the operation raises."""
        if isinstance(error, Compacted):
            self._move_to(error.oldest)
            self._follows_gap = True
            return error
        await asyncio.sleep(_RETRY_S)
        if isinstance(error, Definite | HarnessError):
            return error
        # Any other exception requires a new session, as it does for other operations.
        await self._drop_session()
        code = error.code if isinstance(error, Undetermined) else type(error).__name__
        failure = Definite(code, getattr(error, "detail", str(error)))
        failure.__cause__ = error
        return failure

    def _receive(self, batch: WatchBatch) -> dict[str, Any]:
        """Advance the position past a batch, and return the batch's entry for the history."""
        entry: dict[str, Any] = {}
        for event in batch.events:
            match = _KEY.search(event.key)
            key = int(match[1]) if match else event.key
            previous = [] if event.previous is NOT_REPORTED else [event.previous]
            entry.setdefault("events", []).append([event.revision, key, event.value, *previous])
            self._shared.add(event.revision)
            self._shared.awaited.discard((key, freeze(event.value)))
            self._advance(event.revision, is_complete=self._atomic)
        if batch.progress is not None:
            entry["progress"] = batch.progress
            self._advance(batch.progress, is_complete=True)
        if batch.events or batch.token is not None:
            self._token = batch.token
        if entry and self._follows_gap:  # earlier writes may never be delivered
            self._follows_gap = False
            self._shared.awaited.clear()
        return entry

    def _advance(self, revision: int, *, is_complete: bool) -> None:
        """Move the position forward. A resumed watch repeats a revision that may be incomplete."""
        if self._reached is None or revision >= self._reached:
            self._reached = revision
            self._revision = max(self._revision or revision, revision + is_complete)

    async def _catch_up(self) -> _Entries:
        """Poll until this watch has reached the last write, and every write has been delivered."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._catch_up_s
        entries: _Entries = []
        while True:
            received: _Entries = []
            try:
                received = await self._poll()
            except Compacted:
                received = [{"compacted": True}]
            except Definite as error:
                if error.code == "undecodable":
                    raise
            entries += received
            newest = self._shared.start(1)
            is_behind = (
                newest is not None and self._reached is not None and self._reached < newest
            )
            is_quiet = not any(entry.keys() - {"progress"} for entry in received)
            if clock() >= deadline or (is_quiet and not is_behind and not self._shared.awaited):
                return [*entries, {"behind": newest}] if is_behind else entries
