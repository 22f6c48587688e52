"""The client that starts the proxy process, opens links and sets their faults."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections.abc import Callable, Mapping, Sequence

import msgspec

from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.errors import HarnessError, HostError
from splitbrain.substrates.proxy import (
    CONFIRMED_HOLD_S,
    UNCONFIRMED_HOLD_S,
    Action,
    Counts,
    HeldCall,
    LinkSpec,
    LinkState,
    Mute,
    Reply,
    Request,
    TrapReport,
    TrapSpec,
    Trigger,
)
from splitbrain.substrates.proxy.knowledge import (
    NO_CATALOG,
    NO_RANDOM_NAMES,
    RandomNames,
    SqlCatalog,
)
from splitbrain.substrates.tools.child import PipedProcess, describe_exit

_TIMEOUT_S = CONFIRMED_HOLD_S + 10
"""This process itself may be blocked until a hold has expired."""
_CONFIRMATION_S = UNCONFIRMED_HOLD_S - 1
"""Leaves time for a confirmation to reach the proxy."""
_RENEWAL_S = 2.0
_CALL_PREFIX = b'{"id":0,'
_DECODER = msgspec.json.Decoder(Reply)


class Proxies:
    """Controls the child process that runs all the proxies of a run.

    Attributes:
        has_lost_hold: whether this process has been blocked for so long, since ``watch``, that the
            proxy may have released a call by itself.

    Raises:
        HarnessError: from any method, if the process has exited or rejects a request.
        HostError: from any method, if the process does not respond.
    """

    def __init__(self, process: PipedProcess, log: str) -> None:
        self._process = process
        self._log = log
        self._last_id = 0
        self._lock = asyncio.Lock()
        self._listener: Callable[[HeldCall], None] = self.release
        self._renewals: dict[tuple[int, str], asyncio.TimerHandle] = {}
        self.has_lost_hold = False
        self._replies = asyncio.Queue[bytes]()
        self._reading = start_task(self._read())

    @classmethod
    async def start(cls, run: RunInfo, log: str) -> Proxies:
        """Start the process, initially without any links."""
        argv = (sys.executable, "-m", "splitbrain.substrates.proxy")
        return cls(await PipedProcess.start(argv, run=run, target="proxies", log=log), log)

    @property
    def pid(self) -> int:
        return self._process.child.pid

    async def open(self, links: Sequence[LinkSpec], seed: int) -> Mapping[str, int]:
        """Open a listening port for each link, and return the ports by link name."""
        reply = await self._request(Request(id=0, op="open", links=tuple(links), seed=seed))
        return reply.ports

    async def set(self, states: Mapping[str, LinkState]) -> None:
        """Set the states of these links, leaving the others unchanged."""
        if states:
            await self._request(Request(id=0, op="set", states=dict(states)))

    async def arm(self, trap_id: int, names: Sequence[str], trap: TrapSpec) -> None:
        """Arm a trap on these links."""
        await self._request(
            Request(id=0, op="arm", trap_id=trap_id, trap=trap, names=tuple(names))
        )

    async def disarm(self, trap_id: int) -> TrapReport:
        """Disarm a trap, and return its report. A trap that is over is forgotten."""
        return (await self._request(Request(id=0, op="disarm", trap_id=trap_id))).report

    async def watch(
        self,
        names: Sequence[str],
        listener: Callable[[HeldCall], None],
        *,
        connections: bool = False,
        catalog: SqlCatalog = NO_CATALOG,
        random_names: RandomNames = NO_RANDOM_NAMES,
    ) -> None:
        """Report the calls of these links, and of no others. The links must have ``parses``.

        ``listener`` gets each call, and must answer a held one with ``keep``, ``act``, ``release``
        or ``drop``. With ``connections``, each new connection is also reported. ``Request``
        describes the other arguments.
        """
        self._listener = listener
        self.has_lost_hold = False
        await self._request(
            Request(
                id=0,
                op="watch",
                names=tuple(names),
                connections=connections,
                catalog=catalog,
                random_names=random_names,
            )
        )

    def set_triggers(self, triggers: Sequence[Trigger]) -> None:
        """Select the reported calls that are held. This has taken effect after ``catch_up``."""
        self._send(Request(id=0, op="triggers", triggers=tuple(triggers)))

    def set_mutes(self, mutes: Sequence[Mute]) -> None:
        """Select the calls that are not worth a report."""
        self._send(Request(id=0, op="mute", mutes=tuple(mutes)))

    async def catch_up(self) -> None:
        """Wait until the listener has received every call so far."""
        await self._request(Request(id=0, op="ping"))

    def keep(self, call: HeldCall) -> bool:
        """Hold a call until it is acted on. Return False if it is not held, or may not be any more."""
        if call.state != "held":
            return False
        if time.monotonic_ns() - call.time_ns > _CONFIRMATION_S * 1e9:
            self.release(call)
            return False
        self._renew(call)
        return True

    def _renew(self, call: HeldCall) -> None:
        """The timer comes first, because sending can give the interpreter lock away."""
        self._stop_renewing(call)
        renewal = asyncio.get_running_loop().call_later(_RENEWAL_S, self._renew, call)
        self._renewals[call.number, call.side] = renewal
        self._send(Request(id=0, op="keep", call=call.number, side=call.side))

    def _stop_renewing(self, call: HeldCall) -> None:
        if renewal := self._renewals.pop((call.number, call.side), None):
            renewal.cancel()
            held_s = time.monotonic() - renewal.when() + _RENEWAL_S
            self.has_lost_hold |= held_s > CONFIRMED_HOLD_S - 1

    def act(self, call: HeldCall, action: Action) -> None:
        """Begin an action on a held request or reply. It replaces any action in progress."""
        self._stop_renewing(call)
        if call.state != "forwarded":
            self._send(Request(id=0, op="act", call=call.number, side=call.side, action=action))

    def release(self, call: HeldCall) -> None:
        """Forward the held request or reply."""
        self.act(call, Action())

    def drop(self, call: HeldCall) -> None:
        """Reset the connection, so that the held request or reply never arrives."""
        self.act(call, Action(ending="reset"))

    async def resend(self) -> None:
        """Begin to send the request that an action has copied through its link again."""
        await self._request(Request(id=0, op="resend"))

    async def counts(self) -> Mapping[str, Counts]:
        """Return the proxies' counts. They are supporting evidence, not proof of effect."""
        return (await self._request(Request(id=0, op="counts"))).counts

    async def close(self) -> None:
        for renewal in self._renewals.values():
            renewal.cancel()
        await self._process.close(1.0)
        await end_tasks([self._reading])
        self._replies.put_nowait(b"")

    def _send(self, request: Request) -> None:
        self._process.write(msgspec.json.encode(request) + b"\n")

    async def _read(self) -> None:
        try:
            while line := await self._process.reader.readline():
                if not line.startswith(_CALL_PREFIX):
                    self._replies.put_nowait(line)
                elif call := _DECODER.decode(line).call:
                    self._listener(call)
        finally:
            self._replies.put_nowait(b"")

    async def _request(self, request: Request) -> Reply:
        # A cancelled caller must not leave its reply for the next request to read.
        return await asyncio.shield(self._exchange(request))

    async def _exchange(self, request: Request) -> Reply:
        async with self._lock:
            self._last_id += 1
            self._send(msgspec.structs.replace(request, id=self._last_id))
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    reply_line = await self._replies.get()
            except TimeoutError as error:
                raise HostError(
                    f"the proxy process (pid {self.pid}) is not responding. See {self._log}"
                ) from error
        if not reply_line:
            self._replies.put_nowait(b"")  # for later requests
            await self._process.child.wait(1.0)
            code = self._process.child.returncode
            reason = (
                "closed its output" if code is None else f"exited with {describe_exit(code)}"
            )
            raise HarnessError(f"the proxy process {reason}. See {self._log}")
        with contextlib.suppress(msgspec.MsgspecError):
            reply = _DECODER.decode(reply_line)
            if reply.error:
                raise HarnessError(
                    f"the proxy process rejected the request {request.op!r}: {reply.error}"
                )
            return reply
        raise HarnessError(f"the proxy process sent a malformed reply: {reply_line[:80]!r}")
