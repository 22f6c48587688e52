"""The client for a node's network agent or clock agent, over any line-based stream.

A local agent runs as a child process::

    argv = (*netns_prefix(pid), *AGENT_ARGV)
    agent = await Agent.start(argv, run=run, target="agent of n1", log=path)
    abilities = await agent.call("hello")
    await agent.call("cut", **{"from": ["10.0.0.2"], "to": []})
    await agent.close()

For an agent on another machine, pass a reader and a write function::

    agent = Agent("agent of n1", reader, channel.sendall, close)

Requests can overlap, and responses can arrive in any order. Once the stream ends, all pending and
future requests raise ConnectionError.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence

from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.tools.child import PipedProcess, RpcClient, describe_exit

_CLOSE_S = 5.0


class Agent(RpcClient):
    """A connection to one agent. It can only be used inside an event loop.

    Args:
        name: the agent's name in error messages.
        reader: the agent's output. The reader's limit must be at least 64 KiB.
        write: sends the bytes of one request. It may raise OSError.
        close: stops the agent. It is called once, before the last of the output has been read.
        pid: the agent's PID, if it runs on this machine.
    """

    def __init__(
        self,
        name: str,
        reader: asyncio.StreamReader,
        write: Callable[[bytes], object],
        close: Callable[[], Awaitable[None]],
        *,
        pid: int = 0,
    ) -> None:
        super().__init__(name, reader, write)
        self.pid = pid
        self._close = close

    @classmethod
    async def start(cls, argv: Sequence[str], *, run: RunInfo, target: str, log: str) -> Agent:
        """Start an agent as a child process, and record it in the journal.

        Args:
            argv: the command that runs the agent in the right namespace.
            run: the run that the agent belongs to.
            target: the agent's name in the journal, such as ``agent of n1``.
            log: the file for the agent's error output.

        Raises:
            HostError: the agent cannot be started, or exits immediately.
        """
        process = await PipedProcess.start(argv, run=run, target=target, log=log)
        agent = cls(
            target,
            process.reader,
            process.write,
            lambda: process.close(_CLOSE_S),
            pid=process.child.pid,
        )
        try:
            await agent.call("hello", timeout_s=10.0)
        except OSError as error:
            await agent.close()
            code = process.child.returncode
            reason = str(error) if code is None else describe_exit(code)
            raise HostError(f"{target} failed to start: {reason}. See {log}") from None
        return agent

    @property
    def alive(self) -> bool:
        """Whether the agent's stream is still open."""
        return not self.end_reason

    async def close(self) -> None:
        """Make the agent undo its faults and exit. Further calls do nothing."""
        close, self._close = self._close, _nothing
        self.end("is closed")
        await close()
        self.reader_task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.reader_task


async def _nothing() -> None:
    """Replaces the ``close`` function after its first call."""
