"""Workers: long-lived coroutines that carry out one operation after the other.

A worker receives an operation through a future and passes its completion to a callback, so there is no
task for each operation.  Only here is a client's exception mapped to the type of the completion:

    Definite            fail    it certainly did not happen
    anything else       info    the outcome is indeterminate; the next operation gets a new client
    cannot be opened    fail    ``no-client``
    HarnessError        ends the test
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from splitbrain.contracts.test import Nemesis
from splitbrain.contracts.workload import Client
from splitbrain.errors import UNTOLD, Definite, HarnessError, Undecodable, Undetermined
from splitbrain.harness.validate import (
    check_awaitable,
    check_client,
    check_client_answer,
    check_nemesis_answer,
    mistake_ext,
)
from splitbrain.history.op import Op

OnFinished = Callable[[int, Op], None]
OnFailure = Callable[[BaseException], None]

NEVER_NS = 1 << 62
_CLOSE_TIMEOUT_S = 5.0
_REOPEN_PAUSE_S = 0.1
_MISMATCH = "cas-mismatch"


def one_line(exc: BaseException) -> str:
    r"""``ClassName: message`` on one line; an Undetermined already begins with its code.

    >>> one_line(ValueError("two\nlines")), one_line(Undetermined("timeout", "no answer"))
    ('ValueError: two lines', 'timeout: no answer')
    """
    text = " ".join(str(exc).split())
    if isinstance(exc, Undetermined):
        return text
    name = type(exc).__name__
    return f"{name}: {text}" if text else name


def _observation_ext(code: str, observed: object) -> dict[str, Any]:
    """The ``ext`` of a refusal: the observed value, or only that it was not the expected one.

    None counts as an observed value only for ``cas-mismatch``; many clients pass it with other codes.
    """
    if observed is UNTOLD:
        return {"mismatch": True} if code == _MISMATCH else {}
    return {"observed": observed} if code == _MISMATCH or observed is not None else {}


def _with_writable_ext(answer: Any) -> Any:
    """The answer with an ``ext`` that can be written, if the client put ``UNTOLD`` there itself."""
    ext = getattr(answer, "ext", None)
    if not isinstance(ext, Mapping) or ext.get("observed") is not UNTOLD:
        return answer
    other_fields = {name: value for name, value in ext.items() if name != "observed"}
    code = str(answer.error).partition(":")[0]
    return msgspec.structs.replace(
        answer, ext={**other_fields, **_observation_ext(code, UNTOLD)} or None
    )


def _completion(op: Op, kind: Any, error: str, ext: Any = None) -> Op:
    return Op(
        process=op.process, type=kind, f=op.f, key=op.key, value=op.value,
        node=op.node, error=error, ext=ext or None,
    )  # fmt: skip


class Worker:
    """Base class of the clients' and the nemesis's workers.

    Attributes:
        deadline_ns: when its operation is overdue; the driver checks that regularly.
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
        """Start to wait for operations."""
        self._task = asyncio.get_running_loop().create_task(
            self._run(), name=f"worker {self.thread}"
        )

    def give(self, op: Op, deadline_ns: int) -> None:
        """Assign an operation; only when the previous one has finished."""
        self.deadline_ns = deadline_ns
        self._inbox.set_result(op)

    def expire(self, reason: str) -> None:
        """End the current operation as info, because it is overdue or the test is over."""
        if self._task is not None and self._op is not None:
            self._expiry_reason = reason
            self._task.cancel()

    async def stop(self) -> None:
        """End the worker and abandon its operation."""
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
                answer = self._after_expiry(op, await self._carry_out(op))
                self._op = None
                self.deadline_ns = NEVER_NS
                self._on_finished(self.thread, answer)
                if answer.type == "info":
                    await self._after_info()
        except Exception as exc:  # noqa: BLE001 - told to the driver, which ends the test
            self._on_failure(exc)

    async def _carry_out(self, op: Op) -> Op:
        try:
            if op.index < 0:
                await asyncio.sleep(float(op.value))  # the pseudo-operation sleep
                return op
            return await self._invoke(op)
        except HarnessError:
            raise
        except asyncio.CancelledError as exc:
            task = asyncio.current_task()
            if task is None or not task.cancelling():
                # Something inside the client was cancelled, not this worker.
                return _completion(op, "info", one_line(exc))
            if self._expiry_reason is None:
                raise
            task.uncancel()
            reason, self._expiry_reason = self._expiry_reason, None
            return _completion(op, "info", reason)
        except Exception as exc:  # noqa: BLE001 - any other exception: indeterminate outcome
            return _completion(op, "info", one_line(exc), mistake_ext(exc))

    def _after_expiry(self, op: Op, answer: Op) -> Op:
        """The completion, corrected if the client handled the cancellation by ``expire`` itself.

        A client may then report a failure, but an interrupted operation may still take effect.
        """
        reason, self._expiry_reason = self._expiry_reason, None
        task = asyncio.current_task()
        if reason is None or task is None:
            return answer
        task.uncancel()
        return answer if answer.type == "ok" else _completion(op, "info", reason)

    async def _invoke(self, op: Op) -> Op:
        raise NotImplementedError

    async def _after_info(self) -> None:
        """Called after an ``info``, before the next operation."""


class NemesisWorker(Worker):
    """Carries out the operations of the nemesis, one at a time."""

    def __init__(
        self, thread: int, on_finished: OnFinished, on_failure: OnFailure, nemesis: Nemesis
    ) -> None:
        super().__init__(thread, on_finished, on_failure)
        self._nemesis = nemesis

    async def _invoke(self, op: Op) -> Op:
        pending = self._nemesis.invoke(op)
        return check_nemesis_answer(op, await check_awaitable(pending, self._nemesis, "invoke"))


class ClientWorker(Worker):
    """Carries out operations with a client, which it replaces by a new one after each ``info``."""

    def __init__(
        self,
        thread: int,
        on_finished: OnFinished,
        on_failure: OnFailure,
        factory: Client,
        node: str,
    ) -> None:
        super().__init__(thread, on_finished, on_failure)
        self.node = node
        self.client: Client | None = None
        self._factory = factory

    async def open(self) -> Client:
        if self.client is None:
            opened_client = await check_awaitable(
                self._factory.open(self.node), self._factory, "open"
            )
            self.client = check_client(opened_client, self._factory, self.node)
        return self.client

    async def close(self) -> None:
        """Close the client if there is one, and abandon it if that hangs or fails."""
        client, self.client = self.client, None
        if client is None:
            return
        with suppress(Exception):  # it is of no further use, open or closed
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                await client.close()

    async def _invoke(self, op: Op) -> Op:
        client = self.client
        if client is None:
            try:
                client = await self.open()
            except HarnessError:
                raise
            except Exception as exc:  # noqa: BLE001 - any reason: the operation was never sent
                # Without a pause, a node that refuses connections would be retried in a busy loop.
                await asyncio.sleep(_REOPEN_PAUSE_S)
                return _completion(op, "fail", f"no-client: {one_line(exc)}", mistake_ext(exc))
        try:
            pending = check_awaitable(client.invoke(op), client, "invoke")
            return check_client_answer(op, _with_writable_ext(await pending), client)
        except Undecodable as exc:
            return _completion(op, "fail", " ".join(str(exc).split()), exc.ext)
        except Definite as exc:
            ext = {**_observation_ext(exc.code, exc.observed), **mistake_ext(exc)}
            return _completion(op, "fail", " ".join(str(exc).split()), ext)

    async def _after_info(self) -> None:
        await self.close()
