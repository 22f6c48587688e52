"""The processes of a client program, and the sessions that they implement.

A process reads requests from its standard input, and writes replies to its standard output.  It exits
when its input is closed, which also happens when splitbrain is killed.  If it exits earlier, or prints
anything but replies, the error shows the last lines of its standard error.

A process lives as long as its session, which ends when the outcome of an operation is unknown.  So a
program connects once, when it gets the address (``init``), and never has to reconnect.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.errors import HarnessError, HostError, Undetermined
from splitbrain.systems.jsonlines import (
    Ask,
    KvByMessages,
    Message,
    NotAMessage,
    completed,
    confirmed,
    decode,
    encode,
)
from splitbrain.systems.sessions import WholeTransactions

_LINE_BYTES_MAX: Final = 1 << 24
_LOG_LINES: Final = 10
_LOG_CHARACTERS: Final = 300
_EXIT_TIMEOUT_S: Final = 1.0
_SHUTDOWN_S: Final = 0.5


_START_S: Final = 4.0
"""The time that a program may take to start, in addition to that for a reply."""


class Ended(Exception):
    """The program ended, or closed its output, before it replied."""


class ClientProcess:
    """One process; it gets one request at a time.

    Args:
        name: of the client, in its messages.
        process: the program, with three pipes.
    """

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self._name = name
        self._process = process
        self._requests = 0
        self._log: deque[str] = deque(maxlen=_LOG_LINES)
        self._log_reader = asyncio.create_task(self._read_log())

    @classmethod
    async def start(
        cls, argv: Sequence[str], name: str, environment: Mapping[str, str]
    ) -> ClientProcess:
        """Start it in a session of its own, so that Ctrl-C does not reach it.

        Raises:
            HostError: it cannot be started.
        """
        try:
            process = await asyncio.create_subprocess_exec(
                *argv,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                start_new_session=True,
                env={**os.environ, **environment},
                limit=_LINE_BYTES_MAX,
            )
        except OSError as error:
            raise HostError(f"--client-program {argv[0]}: {error.strerror or error}") from None
        return cls(name, process)

    async def ask(
        self, dest: str, body: Mapping[str, Any], timeout_s: float
    ) -> Mapping[str, Any]:
        """Send a request, and return the body of the reply.

        Raises:
            Undetermined: there was no reply in time.
            Ended: there will be no reply.
            HarnessError: the program broke the protocol.
        """
        assert self._process.stdin is not None
        self._requests += 1
        request = Message(src=self._name, dest=dest, body={**body, "msg_id": self._requests})
        # The program has ended, which the next read reports.
        with contextlib.suppress(ConnectionError):
            self._process.stdin.write(encode(request))
            await self._process.stdin.drain()
        try:
            async with asyncio.timeout(timeout_s):
                while (reply := await self._read_reply(request)).answers != self._requests:
                    # A late reply to an earlier request is skipped.
                    if reply.answers not in range(1, self._requests):
                        raise HarnessError(
                            f"client program: {request.type} has msg_id {self._requests}, but its "
                            f"answer {reply.type} has in_reply_to {reply.answers}"
                        )
        except TimeoutError:
            raise Undetermined("timeout", f"no answer within {timeout_s:g} s") from None
        return reply.body

    async def _read_reply(self, request: Message) -> Message:
        assert self._process.stdout is not None
        try:
            line = await self._process.stdout.readline()
        except ValueError:
            raise HarnessError(
                f"client program: a line is longer than {_LINE_BYTES_MAX} bytes"
            ) from None
        if not line:
            raise Ended(await self._exit_report(request.type))
        try:
            return decode(line)
        except NotAMessage as error:
            raise HarnessError(await self._with_log(f"client program: {error}")) from None

    async def _exit_report(self, request_type: str) -> str:
        """How it ended, with the last lines of its standard error."""
        try:
            async with asyncio.timeout(_EXIT_TIMEOUT_S):
                code = await self._process.wait()
        except TimeoutError:
            ending = "closed its standard output"
        else:
            ending = (
                f"ended by {_signal_name(-code)}"
                if code < 0
                else f"ended with exit code {code}"
            )
        return await self._with_log(
            f"client program {ending} instead of answering {request_type}"
        )

    async def _with_log(self, problem: str) -> str:
        await asyncio.wait([self._log_reader], timeout=_SHUTDOWN_S)
        return "\n    ".join([problem, *self._log])

    async def _read_log(self) -> None:
        assert self._process.stderr is not None
        with contextlib.suppress(ValueError):  # a line that is too long
            async for line in self._process.stderr:
                self._log.append(line.decode(errors="replace").rstrip()[:_LOG_CHARACTERS])

    async def end(self) -> None:
        """Close its input; kill it and its children if it does not end at once."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            async with asyncio.timeout(_SHUTDOWN_S):
                await self._process.wait()
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            await self._process.wait()
        finally:
            self._log_reader.cancel()


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"


class Clients:
    """Starts the processes of a run.

    Args:
        timeout_s: for each reply.
        login: environment variables by which it can log in.
    """

    def __init__(
        self, argv: Sequence[str], timeout_s: float, login: Mapping[str, str] = {}
    ) -> None:
        self._argv = argv
        self._login = login
        self._timeout_s = timeout_s
        self._client_numbers = itertools.count(1)
        self._answered_types: set[str] = set()
        """Request types that the program has answered: if it ends during another one, it crashed."""

    async def open(self, node: str, addresses: Mapping[str, str]) -> tuple[ClientProcess, Ask]:
        """Start a process, and send it the address of its node.

        Raises:
            Definite, Undetermined: it cannot connect to the node.
            HarnessError: it does not follow the protocol.
        """
        name = f"c{next(self._client_numbers)}"
        process = await ClientProcess.start(self._argv, name, self._login)

        async def ask(body: Mapping[str, Any]) -> Mapping[str, Any]:
            is_init = body["type"] == "init"
            timeout_s = self._timeout_s + (_START_S if is_init else 0.0)
            try:
                answer = await process.ask(node, body, timeout_s)
            except Ended as error:
                if body["type"] not in self._answered_types:
                    raise HarnessError(str(error)) from None
                raise Undetermined("client-ended", str(error)) from None
            self._answered_types.add(body["type"])
            return answer

        init = {
            "type": "init",
            "node_id": name,
            "node_ids": list(addresses),
            "address": addresses[node],
            "addresses": dict(addresses),
        }
        try:
            confirmed("init", await ask(init))
        except BaseException:
            await process.end()
            raise
        return process, ask


class KvSession(KvByMessages):
    """The vocabulary ``kv``; its process ends with it."""

    def __init__(self, process: ClientProcess, ask: Ask, prefix: str = "") -> None:
        super().__init__(ask, prefix)
        self._process = process

    async def close(self) -> None:
        await self._process.end()


class TxnSession(WholeTransactions):
    """The vocabulary ``txn``; its process ends with it.

    Args:
        ask: sends it a request.
        prefix: before each key.
        changed: collects the keys that may have been changed.
    """

    system = "a client program"

    def __init__(
        self, process: ClientProcess, ask: Ask, prefix: str, changed: set[str] | None = None
    ) -> None:
        super().__init__(prefix, set() if changed is None else changed)
        self._process = process
        self._ask = ask

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        return completed(steps, await self._ask({"type": "txn", "txn": steps}))

    async def close(self) -> None:
        await self._process.end()
