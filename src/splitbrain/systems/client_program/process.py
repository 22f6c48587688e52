"""The processes of a client program, and the sessions that use them.

A process reads requests from its standard input, and writes replies to its standard output. It
exits when its input is closed, which also happens when splitbrain is killed. If it exits early or
prints anything other than replies, the error message includes the last lines of its standard error.

A session ends when the outcome of an operation is unknown, and so does its process. A program
therefore connects only once, when it receives the address in ``init``, and never has to reconnect.

A program that is slow to start can declare ``close``. Its process serves another session only after
it has acknowledged that request, and so has finished all earlier ones and dropped its connections.
Otherwise it is killed. Either way, the old session can send nothing once its ``close`` has returned.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.contracts.clients import LeaseOptions, OperationOptions, proxied
from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.fence import FENCE
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.tasks import run_all
from splitbrain.errors import Definite, HarnessError, HostError, Undetermined
from splitbrain.substrates.docker.compose.client_access import confined_to
from splitbrain.systems.client_program.operations import declared_in
from splitbrain.systems.jsonlines import (
    Ask,
    KvByMessages,
    LogsByMessages,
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
_CLOSE_S: Final = 2.0
_START_S: Final = 4.0
"""Extra time allowed for the first reply, so that the program can start."""
_SHARED_START_S: Final = 1.0
"""Further time for each other process that is starting, because they share the CPUs."""


class ProgramExited(Exception):
    """The program exited, or closed its output, before it replied."""


class ClientProcess:
    """One process of a client program, which handles one request at a time.

    Args:
        name: the client's name in messages, such as ``c1``. Each session sets its own.
        process: the running program, with pipes for all three standard streams.
    """

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name = name
        self._process = process
        self._requests = 0
        self._log: deque[str] = deque(maxlen=_LOG_LINES)
        self._log_reader = asyncio.create_task(self._read_log())

    @classmethod
    async def start(
        cls, argv: Sequence[str], name: str, environment: Mapping[str, str]
    ) -> ClientProcess:
        """Start the program in a new process session, so that Ctrl-C does not reach it.

        Raises:
            HostError: the program cannot be started.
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
            raise HostError(
                f"cannot start --client-program {argv[0]}: {error.strerror or error}"
            ) from None
        return cls(name, process)

    @property
    def is_running(self) -> bool:
        return self._process.returncode is None

    async def ask(
        self, dest: str, body: Mapping[str, Any], timeout_s: float
    ) -> Mapping[str, Any]:
        """Send a request, and return the body of the reply.

        Raises:
            Undetermined: no reply arrived before the timeout.
            Ended: the program exited or closed its output.
            HarnessError: the program violated the protocol.
        """
        assert self._process.stdin is not None
        self._requests += 1
        request = Message(src=self.name, dest=dest, body={**body, "msg_id": self._requests})
        # If the program has exited, the next read reports it.
        with contextlib.suppress(ConnectionError):
            self._process.stdin.write(encode(request))
            await self._process.stdin.drain()
        try:
            async with asyncio.timeout(timeout_s):
                while (reply := await self._read_reply(request)).answers != self._requests:
                    # Skip late replies to earlier requests.
                    if reply.answers not in range(1, self._requests):
                        raise HarnessError(
                            f"the client program sent {reply.type} with in_reply_to "
                            f"{reply.answers}, but the pending {request.type} request has "
                            f"msg_id {self._requests}"
                        )
        except TimeoutError:
            raise Undetermined(
                "timeout", f"the client program sent no response within {timeout_s:g} s"
            ) from None
        return reply.body

    async def _read_reply(self, request: Message) -> Message:
        assert self._process.stdout is not None
        try:
            line = await self._process.stdout.readline()
        except ValueError:
            raise HarnessError(
                f"the client program printed a line longer than {_LINE_BYTES_MAX} bytes"
            ) from None
        if not line:
            raise ProgramExited(await self._exit_report(request.type))
        try:
            return decode(line)
        except NotAMessage as error:
            if request.type == "init" and declared_in(line):
                return await self._read_reply(request)
            raise HarnessError(await self._with_log(f"client program: {error}")) from None

    async def _exit_report(self, request_type: str) -> str:
        """Describe how the process exited, and add the last lines of its standard error."""
        try:
            async with asyncio.timeout(_EXIT_TIMEOUT_S):
                code = await self._process.wait()
        except TimeoutError:
            ending = "closed its standard output"
        else:
            ending = (
                f"was terminated by {_signal_name(-code)}"
                if code < 0
                else f"exited with code {code}"
            )
        return await self._with_log(
            f"the client program {ending} before it replied to {request_type}"
        )

    async def _with_log(self, problem: str) -> str:
        await asyncio.wait([self._log_reader], timeout=_SHUTDOWN_S)
        return "\n    ".join([problem, *self._log])

    async def _read_log(self) -> None:
        assert self._process.stderr is not None
        with contextlib.suppress(ValueError):  # raised for an overlong line
            async for line in self._process.stderr:
                self._log.append(line.decode(errors="replace").rstrip()[:_LOG_CHARACTERS])

    async def end(self) -> None:
        """Close the process's input, and kill its process group if it does not exit promptly."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            async with asyncio.timeout(_SHUTDOWN_S):
                await self._process.wait()
        except TimeoutError:
            self._kill()
            await self._process.wait()
        except asyncio.CancelledError:
            self._kill()
            raise
        finally:
            self._log_reader.cancel()

    def _kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"


class Connection:
    """One session's use of a process.

    Args:
        keep: receives the process after it has acknowledged ``close``. Without it, the process stops.

    Attributes:
        was_kept: whether the session has ended, and the process can serve another.
    """

    def __init__(
        self, process: ClientProcess, node: str, keep: Callable[[ClientProcess], None] | None
    ) -> None:
        self.was_kept = False
        self._process: ClientProcess | None = process
        self._node = node
        self._keep = keep

    async def ask(self, body: Mapping[str, Any], timeout_s: float) -> Mapping[str, Any]:
        if self._process is None:
            raise Definite("no-client", "the session has ended")
        return await self._process.ask(self._node, body, timeout_s)

    async def end(self) -> None:
        """End the session. Only the first call has an effect."""
        process, self._process = self._process, None
        if process is None:
            return
        try:
            if self._keep is not None:
                with contextlib.suppress(Definite, Undetermined, HarnessError, ProgramExited):
                    reply = await process.ask(self._node, {"type": "close"}, _CLOSE_S)
                    confirmed("close", reply)
                    self._keep(process)
                    self.was_kept = True
        finally:
            if not self.was_kept:
                await process.end()


Open = Callable[[str], Awaitable[tuple[Connection, Ask]]]
"""Begins a session with a node."""


class Clients:
    """Starts the client processes of a run, and keeps those that can serve another session.

    Args:
        timeout_s: the timeout for each reply.
        login: environment variables that contain the login credentials.
        copy: the testbed to which the processes are confined.
        is_in_container: whether ``argv`` only starts the program elsewhere, beyond any fence.
        spec: the test, which has the program's declared operations.
    """

    def __init__(
        self,
        argv: Sequence[str],
        timeout_s: float,
        login: Mapping[str, str] = {},
        copy: ConfinesClients | None = None,
        *,
        is_in_container: bool = False,
        spec: TestSpec | None = None,
    ) -> None:
        self._copy = copy
        self._is_in_container = is_in_container
        self._argv = argv
        self._login = login
        self._timeout_s = timeout_s
        self._client_numbers = itertools.count(1)
        self._answered_types: set[str] = set()
        """Request types that the program has replied to. Exiting on any other type is an error."""
        self._idle: defaultdict[tuple[str, ...], list[ClientProcess]] = defaultdict(list)
        """By their command, which includes the addresses to which they are confined."""
        self._starting_count = 0
        operations = OperationOptions.of(spec or {}).client_operations
        self._has_close = "close" in operations
        self._init_fields: dict[str, int] = {}
        """Only a program with these operations gets them, because others may reject new fields."""
        if self._has_close:
            self._init_fields["timeout_ms"] = round(1000 * timeout_s)
        if "acquire" in operations:
            self._init_fields["lease_ms"] = 1000 * LeaseOptions.of(spec or {}).lease_s

    async def open(self, node: str, addresses: Mapping[str, str]) -> tuple[Connection, Ask]:
        """Take an idle process or start one, and send it the address of its node.

        Raises:
            Definite, Undetermined: the program cannot connect to the node.
            HarnessError: the program violated the protocol.
        """
        proxies = {address: await proxied(address) for address in addresses.values()}
        addresses = {each: proxies[address] for each, address in addresses.items()}
        name = f"c{next(self._client_numbers)}"
        argv = self._command(proxies)
        # A fence must observe all connections of a process, from its start.
        idle = self._idle[tuple(argv)] if self._has_close and not FENCE.get() else None
        init = {
            "type": "init",
            "node_id": name,
            "node_ids": list(addresses),
            "address": addresses[node],
            "addresses": dict(addresses),
            **self._init_fields,
        }
        self._starting_count += 1
        try:
            process = await self._process(argv, name, idle or [])
            connection = Connection(process, node, None if idle is None else idle.append)
            try:
                confirmed("init", await self._ask(connection, init))
            except BaseException:
                await connection.end()
                raise
        finally:
            self._starting_count -= 1
        return connection, partial(self._ask, connection)

    def _command(self, proxies: Mapping[str, str]) -> Sequence[str]:
        argv = self._copy.confined(self._argv, proxies) if self._copy else self._argv
        if (fence := FENCE.get()) and argv == self._argv:  # a copy's confinement is stricter
            fenced = None
            if not self._is_in_container:
                fenced = confined_to(argv, fence.hosts, fence.addresses, fence.log)
            fence.is_enforced = fenced is not None
            return fenced or argv
        return argv

    async def _process(
        self, argv: Sequence[str], name: str, idle: list[ClientProcess]
    ) -> ClientProcess:
        while idle:
            process = idle.pop()
            if process.is_running:
                process.name = name
                return process
            await process.end()
        return await ClientProcess.start(argv, name, self._login)

    async def _ask(self, connection: Connection, body: Mapping[str, Any]) -> Mapping[str, Any]:
        timeout_s = self._timeout_s
        if body["type"] == "init":
            timeout_s += _START_S + _SHARED_START_S * (self._starting_count - 1)
        try:
            answer = await connection.ask(body, timeout_s)
        except ProgramExited as error:
            if body["type"] not in self._answered_types:
                raise HarnessError(str(error)) from None
            raise Undetermined("client-ended", str(error)) from None
        self._answered_types.add(body["type"])
        return answer

    async def stop(self) -> None:
        """Stop the idle processes. Call this after all sessions have ended."""
        processes = [process for idle in self._idle.values() for process in idle]
        self._idle.clear()
        await run_all(process.end() for process in processes)


class KvSession(KvByMessages):
    """A ``kv`` session."""

    def __init__(self, connection: Connection, ask: Ask, prefix: str = "") -> None:
        super().__init__(ask, prefix)
        self._connection = connection

    async def close(self) -> None:
        await self._connection.end()


class LogSession(LogsByMessages):
    """A ``kafka`` session."""

    def __init__(self, connection: Connection, ask: Ask, prefix: str = "") -> None:
        super().__init__(ask, prefix)
        self._connection = connection

    async def close(self) -> None:
        await self._connection.end()


class TxnSession(WholeTransactions):
    """A ``txn`` session.

    Args:
        ask: sends a request to the process.
        prefix: prepended to every key.
        changed: collects the keys that may have been changed.
    """

    system = "a client program"

    def __init__(
        self, connection: Connection, ask: Ask, prefix: str, changed: set[str] | None = None
    ) -> None:
        super().__init__(prefix, set() if changed is None else changed)
        self._connection = connection
        self._ask = ask

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        return completed(steps, await self._ask({"type": "txn", "txn": steps}))

    async def close(self) -> None:
        await self._connection.end()
