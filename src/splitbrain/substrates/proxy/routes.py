"""The proxies between the workers and the servers, which run on this machine on every substrate."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from pathlib import Path
from typing import Final

from splitbrain.contracts.clients import Call, Route
from splitbrain.contracts.testbed import RunInfo
from splitbrain.history.op import Op
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.proxy import Flow, LinkSpec, LinkState, TrapReport, TrapSpec
from splitbrain.substrates.proxy.client import Proxies

Interceptor = Callable[[int, Op, Call], Awaitable[Op]]
"""Executes a worker's operation under a fault."""

_HOST: Final = "127.0.0.1"
_HELD: Final = LinkState(forward=Flow(hold=True), backward=Flow(hold=True))


class ClientRoutes:
    """Implements ``contracts.clients.ClientProxy``, with one link for each worker and server.

    Args:
        answers: the error codes that the workload treats as normal responses.

    Attributes:
        has_retries: whether the clients' drivers resend requests.
        interceptors: the active faults, which wrap every operation.
    """

    def __init__(
        self, proxies: Proxies, run: RunInfo, answers: Collection[str], *, has_retries: bool
    ) -> None:
        self.has_retries = has_retries
        self.interceptors: list[Interceptor] = []
        self._proxies = proxies
        self._run = run
        self._answers = answers
        self._ports: defaultdict[int, dict[str, int]] = defaultdict(dict)
        """For each worker, the listening port of each of its links."""
        self._redirects: dict[int, tuple[str, int]] = {}
        self._opening = asyncio.Lock()
        self._connected_workers: set[int] = set()
        self._holds = Counter[int]()
        self._trap_ids = itertools.count(1)

    @classmethod
    async def start(
        cls, run: RunInfo, *, answers: Collection[str], has_retries: bool
    ) -> ClientRoutes:
        """Start the proxy process. Links are opened when a worker first needs them."""
        assert run.directory is not None  # only simulations have none
        log = Path(run.directory, "logs", "client-proxies.log")
        log.parent.mkdir(exist_ok=True)
        return cls(await Proxies.start(run, str(log)), run, answers, has_retries=has_retries)

    def route(self, worker: int) -> Route:
        return partial(self._link_address, worker)

    def redirect(self, worker: int, address: str) -> None:
        self._redirects[worker] = split_address(address)

    async def _link_address(self, worker: int, host: str, port: int) -> tuple[str, int]:
        host, port = self._redirects.get(worker, (host, port))
        ports = self._ports[worker]
        name = f"worker {worker}->{host}:{port}"
        if host in (_HOST, "localhost") and port in ports.values():
            return host, port  # the address has already been routed
        if name not in ports:
            async with self._opening:
                if name not in ports:
                    link = LinkSpec(name=name, host=host, port=port)
                    ports.update(await self._proxies.open([link], 0))
                    if self._holds[worker]:
                        await self._proxies.set({name: _HELD})
        # A certificate for localhost remains valid if the name is kept.
        return host if host == "localhost" else _HOST, ports[name]

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        for interceptor in self.interceptors:
            call = partial(interceptor, worker, op, call)
        has_response = False
        try:
            completion = await call()
            has_response = self.is_response(completion)
        finally:
            if has_response:
                self._connected_workers.add(worker)
            else:
                self._connected_workers.discard(worker)
        return completion

    def is_response(self, completion: Op) -> bool:
        """Whether an operation succeeded, or failed with a result that the workload expects."""
        code = (completion.error or "").partition(":")[0]
        return completion.type == "ok" or (completion.type == "fail" and code in self._answers)

    def is_connected(self, worker: int) -> bool:
        """Whether the worker's previous operation got a response, so that its login is complete."""
        return worker in self._connected_workers

    async def arm(self, worker: int, spec: TrapSpec) -> int:
        """Arm a trap on all links of a worker, and return its ID."""
        trap_id = next(self._trap_ids)
        await self._proxies.arm(trap_id, tuple(self._ports[worker]), spec)
        return trap_id

    async def disarm(self, trap_id: int) -> TrapReport:
        """Disarm a trap. This can be repeated until the report shows that the trap is over."""
        return await self._proxies.disarm(trap_id)

    async def hold(self, worker: int) -> None:
        """Stop forwarding on all links of a worker, in both directions."""
        self._holds[worker] += 1
        await self._proxies.set(dict.fromkeys(self._ports[worker], _HELD))

    async def release(self, worker: int) -> None:
        """Undo one call of ``hold``."""
        self._holds[worker] -= 1
        if not self._holds[worker]:
            await self._proxies.set(dict.fromkeys(self._ports[worker], LinkState()))

    def journal(self, fault: str, id: str) -> Callable[[], None]:  # noqa: A002
        """Record a fault in the journal, and return the function that records its end.

        If splitbrain dies, the proxy process exits, which ends the fault.
        """
        act = self._run.intend("fault-clients", "clients", id=id, how=fault, undo="end-proxies")
        self._run.journal.done(act)
        return partial(self._run.journal.undone, act)

    async def close(self) -> None:
        await self._proxies.close()
