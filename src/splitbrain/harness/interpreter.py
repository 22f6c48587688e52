"""Decides which operation runs next, and when: Jepsen's process semantics, without I/O.

The interpreter receives the time and the completions, and returns the next action. Its caller (the
driver or ``simulate``) repeats these steps:

    1. report every completion that has arrived      complete(thread, op, now)
    2. get the next action                           poll(now) -> Invoke | WaitUntil | ...
    3. perform the action

Completions are handled before new invocations, so that a finished operation never appears to be
concurrent with one that starts later. The interpreter follows these rules:

- A thread runs one operation at a time, under its current process number. After an ``info``, the
  thread gets a new process number (the old one plus the concurrency), and the old number is never
  reused.
- The invocations and completions of the nemesis both have the type ``info``.
- ``sleep`` and ``log`` occupy a thread, but are not recorded.
- Events have consecutive indexes and non-decreasing times. Each event is recorded before the
  generator receives it, so the history is complete even if the generator fails.

On real nodes, a client's invocation is *deferred*: it is recorded when its worker calls ``start``,
just before the request. The generator must receive it before the next poll, and so gets the index and
the time that it would have had without the delay.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from splitbrain.contracts.generator import PENDING, PSEUDO, Emit, Generator
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, SplitbrainError
from splitbrain.harness.context import Context
from splitbrain.harness.validate import check_offer, generator_error
from splitbrain.history.op import NEMESIS, Op

_MILLISECOND = 1_000_000
_POLL_DELAY_MAX_NS = 16 * _MILLISECOND


class Invoke(msgspec.Struct, frozen=True):
    """Run ``op`` on ``thread``, and then call ``complete``. It is recorded, unless deferred."""

    thread: int
    op: Op


class Pseudo(msgspec.Struct, frozen=True):
    """Run the ``sleep`` or ``log`` in ``op`` on ``thread``, and then pass it to ``complete``."""

    thread: int
    op: Op


class WaitUntil(msgspec.Struct, frozen=True):
    """Wait until this time or the next completion, whichever comes first."""

    time_ns: int


class WaitForEvent(msgspec.Struct, frozen=True):
    """Wait for the next completion."""


class Done(msgspec.Struct, frozen=True):
    """The generator is exhausted, and no operation is in flight, except for released ones."""


Action = Invoke | Pseudo | WaitUntil | WaitForEvent | Done

_WAIT: Final = WaitForEvent()
_DONE: Final = Done()


class Interpreter:
    """The state of one run: the generator, the threads, the operations in flight, the next index."""

    def __init__(
        self,
        generator: Generator,
        test: Mapping[str, Any],
        *,
        concurrency: int,
        random: Stream,
        record: Callable[[Op], None],
        nodes: tuple[str, ...] = (),
        nemesis: bool = True,
        defers_invocations: bool = False,
    ) -> None:
        self.generator = generator
        self.test = test
        self.count = 0
        """The number of events recorded so far, which is also the next index."""
        self._record = record
        self._concurrency = concurrency
        self._random = random
        self._nodes = nodes
        start_context = Context.start(concurrency, random, nemesis=nemesis)
        self._mask = start_context.mask
        self._free_mask = start_context.free_mask
        self._processes = start_context.processes
        self._now = 0
        self._in_flight: dict[int, Op] = {}
        self._defers_invocations = defers_invocations
        self._deferred: dict[int, int] = {}
        """The threads whose invocation is not recorded yet, with its index in a script, or -1."""
        self._released_count = 0
        self._offer: Emit | None = None
        self._poll_delay_ns = _MILLISECOND

    @property
    def outstanding_count(self) -> int:
        """The number of operations that have not completed, including released ones."""
        return len(self._in_flight) + self._released_count

    @property
    def deferred_threads(self) -> tuple[int, ...]:
        """The threads whose invocation is not recorded yet."""
        return tuple(self._deferred)

    def op_in_flight(self, thread: int) -> Op | None:
        return self._in_flight.get(thread)

    def begin(self, generator: Generator) -> None:
        """Switch to another generator, keeping the threads, processes and indexes."""
        self.generator = generator
        self._offer = None
        self._poll_delay_ns = _MILLISECOND

    def poll(self, now_ns: int) -> Action:
        """Return the next action. Call this again after performing it."""
        now = self._advance_clock(now_ns)
        offer = self._offer
        if offer is None:
            if not self._free_mask:
                return _WAIT
            ctx = self._context()
            generator = self.generator
            try:
                new_offer = generator.op(self.test, ctx)
            except SplitbrainError:
                raise
            except Exception as exc:
                raise generator_error(generator, ctx, "op", None, exc) from exc
            check_offer(new_offer, generator, ctx)
            if new_offer is None:
                return _WAIT if self._in_flight else _DONE
            if new_offer is PENDING:
                # A generator that can predict its next operation offers it with a future time.
                # Otherwise it is polled after 1 ms, and then with exponential backoff until the
                # next event.
                delay_ns = self._poll_delay_ns
                self._poll_delay_ns = min(2 * delay_ns, _POLL_DELAY_MAX_NS)
                return WaitUntil(now + delay_ns)
            offer = new_offer
        if offer.op.time_ns > now:
            self._offer = offer
            return WaitUntil(offer.op.time_ns)
        return self._dispatch(offer, now)

    def start(self, thread: int, now_ns: int) -> Op:
        """Record the thread's invocation if it is still deferred, and return it for the client."""
        op = self._in_flight[thread]
        script_index = self._deferred.pop(thread, None)
        if script_index is None:
            return op
        event = Op(
            index=self.count, time_ns=self._advance_clock(now_ns), process=op.process,
            type="invoke", f=op.f, key=op.key, value=op.value, node=op.node, ext=op.ext,
        )  # fmt: skip
        self._record(event)
        self.count += 1
        op = self._in_flight[thread] = _for_client(event, script_index)
        return op

    def complete(self, thread: int, op: Op, now_ns: int) -> Op:
        """Complete the thread's operation with ``op``, and return the event as recorded."""
        if thread in self._deferred:  # it ended before its request
            self.start(thread, now_ns)
        now = self._advance_clock(now_ns)
        invocation = self._in_flight.pop(thread, None)
        if invocation is None:
            raise HarnessError(
                f"thread {thread} reported the completion of operation {op.f!r}, but that "
                "thread was not running any operation"
            )
        if invocation.f in PSEUDO:
            event = op
        else:
            kind = op.type if thread >= 0 else "info"
            event = Op(
                index=self.count, time_ns=now, process=invocation.process, type=kind, f=op.f,
                key=op.key, value=op.value, node=invocation.node, error=op.error, ext=op.ext,
            )  # fmt: skip
            self._record(event)
            self.count += 1
        self._free_mask |= 1 << (thread + 1)
        self._update_generator(event)
        if event.type == "info" and thread != NEMESIS and invocation.f not in PSEUDO:
            self.replace_process(thread)
        return event

    def replace_process(self, thread: int) -> None:
        """Give an idle thread a new process."""
        self._processes = self._context().with_new_process(thread).processes
        self._offer = None

    def release(self, thread: int) -> None:
        """Free a thread before its operation completes. Use ``report`` to complete it later."""
        del self._in_flight[thread]
        self._released_count += 1
        self._free_mask |= 1 << (thread + 1)
        self._offer = None

    def invoke_released(self, op: Op, now_ns: int) -> Op:
        """Record a nemesis operation that occupies no thread. Use ``report`` to complete it."""
        self._released_count += 1
        return self.record_event(op, now_ns)

    def report(self, op: Op, now_ns: int) -> Op:
        """Complete a released nemesis operation with ``op``, and return the event as recorded."""
        event = self.record_event(
            msgspec.structs.replace(op, process=NEMESIS, type="info"), now_ns
        )
        self._released_count -= 1
        self._update_generator(event)
        return event

    def record_event(self, op: Op, now_ns: int) -> Op:
        """Record an event that belongs to no operation, such as the start of a phase or a crash."""
        event = msgspec.structs.replace(
            op, index=self.count, time_ns=self._advance_clock(now_ns)
        )
        self._record(event)
        self.count += 1
        return event

    def notify(self, generator: Generator, event: Op) -> Generator:
        """Pass an event to a generator that is not running yet."""
        return generator.update(self.test, self._context(), event)

    def _advance_clock(self, now_ns: int) -> int:
        if now_ns > self._now:
            self._now = now_ns
        return self._now

    def _context(self) -> Context:
        return Context(
            self._now,
            self._concurrency,
            self._processes,
            self._mask,
            self._free_mask,
            self._random,
        )

    def _dispatch(self, offer: Emit, now: int) -> Action:
        op = offer.op
        process = op.process
        thread = process if process < 0 else process % self._concurrency
        is_pseudo = op.f in PSEUDO
        if not is_pseudo:
            node = op.node
            if node is None and thread >= 0 and self._nodes:
                node = self._nodes[thread % len(self._nodes)]
            is_deferred = self._defers_invocations and thread >= 0
            index = self.count + len(self._deferred) if is_deferred else self.count
            op = Op(
                index=index, time_ns=now, process=process,
                type="invoke" if thread >= 0 else "info", f=op.f, key=op.key, value=op.value,
                node=node, ext=op.ext,
            )  # fmt: skip
            if is_deferred:
                self._deferred[thread] = offer.op.index
            else:
                self._record(op)
                self.count += 1
        self._free_mask &= ~(1 << (thread + 1))
        self._in_flight[thread] = op
        self.generator = offer.next
        self._update_generator(op)
        if is_pseudo:
            return Pseudo(thread, op)
        return Invoke(thread, _for_client(op, offer.op.index))

    def _update_generator(self, event: Op) -> None:
        """Pass the event to the generator, and discard the generator's previous offer."""
        self._offer = None
        self._poll_delay_ns = _MILLISECOND
        ctx = self._context()
        generator = self.generator
        try:
            self.generator = generator.update(self.test, ctx, event)
        except SplitbrainError:
            raise
        except Exception as exc:
            raise generator_error(generator, ctx, "update", event, exc) from exc


def _for_client(op: Op, script_index: int) -> Op:
    """Give a scripted operation its original index, because clients vary their behavior by it."""
    return op if script_index < 0 else msgspec.structs.replace(op, index=script_index)
