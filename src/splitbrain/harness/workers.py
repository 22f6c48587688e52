"""Workers: long-lived coroutines that execute one operation at a time.

A worker receives each operation through a future and passes the completion to a callback, which
avoids creating a task per operation. This is the only module that maps a client's exception to a
completion type:

    Definite            fail    the operation certainly did not take effect
    other exceptions    info    the outcome is unknown; the next operation gets a new client
    open() failed       fail    with the error ``no-client``
    HarnessError        aborts the test
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgspec

from splitbrain.checkers.runs.unhandled import DECLARED, error_class
from splitbrain.contracts.clients import ROUTE, ClientProxy
from splitbrain.contracts.test import Nemesis
from splitbrain.contracts.workload import Client
from splitbrain.errors import NOT_REPORTED, Definite, HarnessError, Undecodable, Undetermined
from splitbrain.harness.validate import (
    check_awaitable,
    check_client,
    check_client_answer,
    check_nemesis_answer,
    mistake_ext,
)
from splitbrain.history.op import Op

OnFinished = Callable[[int, Op], None]
OnStart = Callable[[int], Op]
OnFailure = Callable[[BaseException], None]

NEVER_NS = 1 << 62
_CLOSE_TIMEOUT_S = 5.0
_REOPEN_PAUSE_S = 0.1
_MISMATCH = "cas-mismatch"


def one_line(exc: BaseException) -> str:
    r"""Format an exception as ``ClassName: message`` on one line. Undetermined uses its code.

    >>> one_line(ValueError("two\nlines")), one_line(Undetermined("timeout", "no response"))
    ('ValueError: two lines', 'timeout: no response')
    """
    text = " ".join(str(exc).split())
    if isinstance(exc, Undetermined):
        return text
    name = type(exc).__name__
    return f"{name}: {text}" if text else name


def _observation_ext(code: str, observed: object) -> dict[str, Any]:
    """Return the ``ext`` of a failed operation: the observed value, or a mismatch flag.

    None counts as an observed value only for ``cas-mismatch``, because many clients pass it with
    other codes.
    """
    if observed is NOT_REPORTED:
        return {"mismatch": True} if code == _MISMATCH else {}
    return {"observed": observed} if code == _MISMATCH or observed is not None else {}


def _with_writable_ext(completion: Any) -> Any:
    """Make a completion's ``ext`` serializable if the client put ``NOT_REPORTED`` in it."""
    ext = getattr(completion, "ext", None)
    if ext is None or not isinstance(ext, Mapping) or ext.get("observed") is not NOT_REPORTED:
        return completion
    other_fields = {name: value for name, value in ext.items() if name != "observed"}
    code = str(completion.error).partition(":")[0]
    return msgspec.structs.replace(
        completion, ext={**other_fields, **_observation_ext(code, NOT_REPORTED)} or None
    )


def _completion(op: Op, kind: Any, error: str, ext: Any = None) -> Op:
    return Op(
        process=op.process, type=kind, f=op.f, key=op.key, value=op.value,
        node=op.node, error=error, ext=ext or None,
    )  # fmt: skip


class Worker:
    """The base class of client and nemesis workers.

    Attributes:
        deadline_ns: the time at which the current operation is overdue. The driver checks it
            periodically.
    """

    def __init__(self, thread: int, on_finished: OnFinished, on_failure: OnFailure) -> None:
        self.thread = thread
        self.deadline_ns = NEVER_NS
        self._on_finished = on_finished
        self._on_failure = on_failure
        self._inbox: asyncio.Future[Op] = asyncio.get_running_loop().create_future()
        self._op: Op | None = None
        self._expiry_reason: str | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start waiting for operations."""
        self._task = asyncio.get_running_loop().create_task(
            self._run(), name=f"worker {self.thread}"
        )

    def give(self, op: Op, deadline_ns: int) -> None:
        """Assign an operation. The previous one must have finished."""
        self.deadline_ns = deadline_ns
        self._inbox.set_result(op)

    def expire(self, reason: str) -> None:
        """Cancel the current operation and complete it as info."""
        if self._task is not None and self._op is not None:
            self._expiry_reason = reason
            self._task.cancel()

    async def stop(self) -> None:
        """Stop the worker and abandon its operation."""
        task = self._task
        if task is not None:
            task.cancel()
            await asyncio.wait([task], timeout=_CLOSE_TIMEOUT_S)

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while True:
                op = self._op = await self._inbox
                self._inbox = loop.create_future()
                completion = await self._execute(op)
                if self._expiry_reason is not None:
                    completion = self._after_expiry(op, completion)
                self._op = None
                self.deadline_ns = NEVER_NS
                self._on_finished(self.thread, completion)
                if completion.type == "info":
                    await self._after_info()
        except Exception as exc:  # noqa: BLE001  # passed to the driver, which aborts the test
            self._on_failure(exc)

    async def _execute(self, op: Op) -> Op:
        try:
            if op.index < 0:
                await asyncio.sleep(float(op.value))  # the sleep pseudo-operation
                return op
            return await self._invoke(op)
        except HarnessError:
            raise
        except asyncio.CancelledError as exc:
            task = asyncio.current_task()
            if task is None or not task.cancelling():
                # Something inside the client was canceled, not this worker.
                return _completion(op, "info", one_line(exc))
            if self._expiry_reason is None:
                raise
            task.uncancel()
            reason, self._expiry_reason = self._expiry_reason, None
            return _completion(op, "info", reason)
        except Exception as exc:  # noqa: BLE001  # any other exception: outcome unknown
            return _completion(op, "info", one_line(exc), self._error_ext(exc, one_line(exc)))

    def _error_ext(self, exc: Exception, error: str) -> dict[str, Any]:
        """Return the ``ext`` of a completion whose ``error`` describes an exception."""
        return mistake_ext(exc)

    def _after_expiry(self, op: Op, completion: Op) -> Op:
        """Correct the completion if the client caught the cancellation from ``expire``.

        Such a client may report a failure, although an interrupted operation can still take effect.
        """
        reason, self._expiry_reason = self._expiry_reason, None
        task = asyncio.current_task()
        if reason is None or task is None:
            return completion
        task.uncancel()
        return completion if completion.type == "ok" else _completion(op, "info", reason)

    async def _invoke(self, op: Op) -> Op:
        raise NotImplementedError

    async def _after_info(self) -> None:
        """Called after an ``info``, before the next operation."""


class NemesisWorker(Worker):
    """Executes nemesis operations, one at a time."""

    def __init__(
        self, thread: int, on_finished: OnFinished, on_failure: OnFailure, nemesis: Nemesis
    ) -> None:
        super().__init__(thread, on_finished, on_failure)
        self._nemesis = nemesis

    async def _invoke(self, op: Op) -> Op:
        pending = self._nemesis.invoke(op)
        return check_nemesis_answer(op, await check_awaitable(pending, self._nemesis, "invoke"))


class ClientWorker(Worker):
    """Executes operations through a client, and replaces the client after each ``info``.

    Args:
        proxy: the proxies through which the client connects, if the run has client faults.
        on_start: called just before the request. It records the invocation, and returns it.
    """

    def __init__(
        self,
        thread: int,
        on_finished: OnFinished,
        on_failure: OnFailure,
        factory: Client,
        node: str,
        proxy: ClientProxy | None = None,
        on_start: OnStart | None = None,
    ) -> None:
        super().__init__(thread, on_finished, on_failure)
        self.node = node
        self.client: Client | None = None
        self.is_outdated = False
        """Whether the next operation gets a new client."""
        self.latest_successes: dict[str, Op] = {}
        """The invocation of the latest operation that succeeded, by function."""
        self._factory = factory
        self._proxy = proxy
        self._on_start = on_start
        self._route = None if proxy is None else proxy.route(thread)

    async def _run(self) -> None:
        ROUTE.set(self._route)  # for this task, and for those that the client starts
        await super()._run()

    async def open(self) -> Client:
        if self.client is None:
            token = ROUTE.set(self._route)  # the first client is opened by another task
            try:
                opened_client = await check_awaitable(
                    self._factory.open(self.node), self._factory, "open"
                )
            finally:
                ROUTE.reset(token)
            self.client = check_client(opened_client, self._factory, self.node)
        return self.client

    async def close(self) -> None:
        """Close the client, if any. Abandon it if closing hangs or fails."""
        client, self.client = self.client, None
        if client is None:
            return
        with suppress(Exception):  # the client is discarded either way
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                await client.close()

    async def _invoke(self, op: Op) -> Op:
        if self.is_outdated:
            self.is_outdated = False
            await self.close()
        client = self.client
        if client is None:
            try:
                client = await self.open()
            except HarnessError:
                raise
            except Exception as exc:  # noqa: BLE001  # the operation was never sent
                self._start(op)
                # Without a pause, a node that refuses connections would be retried in a busy loop.
                await asyncio.sleep(_REOPEN_PAUSE_S)
                error = f"no-client: {one_line(exc)}"
                return _completion(op, "fail", error, self._error_ext(exc, error))
        op = self._start(op)
        if self._proxy is None:
            completion = await self._call(client, op)
        else:
            completion = await self._proxy.execute(
                self.thread, op, partial(self._call, client, op)
            )
        if completion.type == "ok":
            self.latest_successes[op.f] = op
        return completion

    def _start(self, op: Op) -> Op:
        return op if self._on_start is None else self._on_start(self.thread)

    @asynccontextmanager
    async def twin(self) -> AsyncIterator[ClientWorker]:
        """Provide a worker for ``execute_unrecorded``, with a new client of the same node."""
        twin = ClientWorker(
            self.thread, self._on_finished, self._on_failure, self._factory, self.node
        )
        try:
            yield twin
        finally:
            await twin.close()

    async def execute_unrecorded(self, op: Op, limit_s: float) -> Op:
        """Execute an operation in the caller's task, outside the history. The worker must be idle."""
        on_start, self._on_start = self._on_start, None
        token = ROUTE.set(self._route)
        try:
            async with asyncio.timeout(limit_s):
                completion = await self._execute(op)
        except TimeoutError:
            completion = _completion(op, "info", f"timeout: no response within {limit_s:g} s")
        finally:
            ROUTE.reset(token)
            self._on_start = on_start
        if completion.type == "info":
            await self.close()
        return completion

    async def _call(self, client: Client, op: Op) -> Op:
        try:
            pending = check_awaitable(client.invoke(op), client, "invoke")
            return check_client_answer(op, _with_writable_ext(await pending), client)
        except Undecodable as exc:
            return _completion(op, "fail", " ".join(str(exc).split()), exc.ext)
        except Definite as exc:
            error = " ".join(str(exc).split())
            ext = {**_observation_ext(exc.code, exc.observed), **self._error_ext(exc, error)}
            return _completion(op, "fail", error, ext)

    def _error_ext(self, exc: Exception, error: str) -> dict[str, Any]:
        if mistake := mistake_ext(exc):
            return mistake
        # A new field would change the history of a stored simulation, which has no ``on_start``.
        is_simulated = self._on_start is None
        if is_simulated or not isinstance(exc, Definite | Undetermined):
            return {}
        return {} if error_class(error) is None else {DECLARED: True}

    async def _after_info(self) -> None:
        await self.close()
