"""The client of one agent, over any stream of lines.

A local agent is a child process of ours::

    argv = (*netns_prefix(pid), *AGENT_ARGV)
    agent = await Agent.start(argv, run=run, target="agent of n1", log=path)
    abilities = await agent.call("hello")
    await agent.call("cut", **{"from": ["10.0.0.2"], "to": []})
    await agent.close()

For an agent on another machine, pass a reader and a function that writes::

    agent = Agent("agent of n1", reader, channel.sendall, close)

Requests may overlap, and answers may come in any order.  When the stream ends, all pending and all
later requests raise ConnectionError.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from splitbrain.contracts.fault import Fault, Shape
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.tools.child import PipedProcess, RpcClient, describe_exit

_CLOSE_S = 5.0


AGENT_ARGV = (sys.executable, "-m", "splitbrain.substrates.agent")
"""The command that starts an agent with this Python."""


def netns_prefix(pid: int) -> tuple[str, ...]:
    """The prefix of a command that runs in the network namespace of that process."""
    return ("nsenter", f"--net=/proc/{pid}/ns/net")


class Agent(RpcClient):
    """One agent; inside an event loop only.

    Args:
        name: for error messages.
        reader: its output; the limit must be 64 KiB or more.
        write: sends the bytes of one request; may raise OSError.
        close: ends it; called once, before its last output has been read.
        pid: its process, if it runs on this machine.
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
        """Start an agent as a child process of ours, journaled like any other.

        Args:
            argv: the command, which runs the agent in the right namespace.
            run: the run that it belongs to.
            target: its name in the journal, such as ``agent of n1``.
            log: file for its error messages.

        Raises:
            HostError: it cannot be started, or ends at once.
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
            raise HostError(f"{target} does not start: {reason}; see {log}") from None
        return agent

    @property
    def alive(self) -> bool:
        """Whether its stream is still open."""
        return not self.end_reason

    async def close(self) -> None:
        """Let it remove its rules and end.  Closing twice does nothing."""
        close, self._close = self._close, _nothing
        self.end("is closed")
        await close()
        self.reader_task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.reader_task


async def _nothing() -> None:
    """Closing twice does nothing."""


_QUEUE_FAULTS = {
    Fault.DELAY: ("delay_ms", "jitter_ms"),
    Fault.RATE: ("rate_kbps",),
    Fault.DUPLICATION: ("duplicate",),
    Fault.REORDERING: ("reorder",),
    Fault.CORRUPTION: ("corrupt",),
}


def missing_faults(hello: Mapping[str, Any]) -> Mapping[Fault, str]:
    """The link faults that an agent cannot inject, and why, according to its response to ``hello``.

    >>> missing_faults({"missing": {}})
    {}
    >>> [str(fault) for fault in sorted(missing_faults({"missing": {"nfqueue": "no such protocol"}}))]
    ['corruption', 'delay', 'duplication', 'rate', 'reordering']
    """
    missing: Mapping[str, str] = hello.get("missing", {})
    faults: dict[Fault, str] = {}
    if reason := missing.get("iptables"):
        faults[Fault.PARTITION] = faults[Fault.ONE_WAY] = f"packets cannot be dropped: {reason}"
    queue_problem = missing.get("queue-rule") or missing.get("nfqueue")
    if queue_problem:
        reason = f"packets cannot be queued (NFQUEUE): {queue_problem}"
        faults |= dict.fromkeys(_QUEUE_FAULTS, reason)
        if loss_problem := missing.get("statistic"):
            faults[Fault.LOSS] = f"{reason}; nor lost by chance: {loss_problem}"
    return faults


def impossible_shape(shape: Shape, hello: Mapping[str, Any]) -> str:
    """Why the agent cannot apply this shape; empty if it can."""
    missing = missing_faults(hello)
    for fault, fields in _QUEUE_FAULTS.items():
        if fault in missing and any(getattr(shape, field) for field in fields):
            return f"{fault}: {missing[fault]}"
    if shape.loss and Fault.LOSS in missing:
        return f"{Fault.LOSS}: {missing[Fault.LOSS]}"
    return ""
