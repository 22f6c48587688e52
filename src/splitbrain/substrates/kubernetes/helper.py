"""The client of the helper pods. ``remote.helper`` is the other end."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.own_pods import OwnPods, Session
from splitbrain.substrates.kubernetes.remote import LEASE_S, PING_S
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.tools.agent import Agent
from splitbrain.substrates.tools.child import RpcClient

RESTORE_POD: Final = "restore-pod"
"""The journal's ``undo`` for an agent in a pod, and for paused containers."""
FIRST_RESPONSE_S: Final = 60.0


class Helper(RpcClient):
    """The connection to the helper pod on one machine."""

    def __init__(self, machine: str, session: Session) -> None:
        super().__init__(
            f"the helper pod on {machine}", session.reader, session.write, self._from_agent
        )
        self._agent_outputs: dict[str, asyncio.StreamReader] = {}

    async def request(self, verb: str, **arguments: Any) -> Mapping[str, Any]:
        """Send a request, and raise HostError if it fails."""
        try:
            return await self.call(verb, timeout_s=LEASE_S, **arguments)
        except OSError as error:
            raise HostError(str(error)) from error

    async def states(self, containers: Sequence[str]) -> list[str]:
        """Return the kernel's state letter for each process of the containers."""
        return list((await self.request("observe", containers=containers))["states"])

    async def start_agent(self, uid: str, name: str) -> tuple[Agent, float] | None:
        """Return a new agent in a pod and the pod's age in seconds, or None if it does not run."""
        output = self._agent_outputs[uid] = asyncio.StreamReader()
        age_s = (await self.request("start-agent", uid=uid))["age_s"]
        if age_s is None:
            return None

        def write(line: bytes) -> None:
            request = {"verb": "to-agent", "uid": uid, "text": line.decode()}
            self._write(msgspec.json.encode(request) + b"\n")

        async def close() -> None:
            await self.request("end-agent", uid=uid)
            await asyncio.wait([agent.reader_task], timeout=LEASE_S)
            if uid in self._agent_outputs:
                raise HostError(f"{agent.name} has not confirmed that it removed its rules")

        agent = Agent(f"the network agent of {name}", output, write, close)
        return agent, age_s

    def _from_agent(self, push: Mapping[str, Any]) -> None:
        if push["text"]:
            self._agent_outputs[push["push"]].feed_data(push["text"].encode())
        else:
            self._agent_outputs.pop(push["push"]).feed_eof()

    async def renew_lease(self) -> None:
        """Keep the helper's faults active, and return when it no longer responds."""
        with contextlib.suppress(OSError):
            while True:
                await asyncio.wait([self.reader_task], timeout=PING_S)
                await self.call("ping", timeout_s=LEASE_S)

    async def close(self) -> None:
        self.end("has disconnected")
        self.reader_task.cancel()
        await asyncio.wait([self.reader_task])
        for output in self._agent_outputs.values():
            output.feed_eof()


class Helpers:
    """The helpers of one run. Each starts when its machine first has a selected pod."""

    def __init__(self, pods: OwnPods, tasks: Tasks) -> None:
        self._pods = pods
        self._tasks = tasks
        self._started: set[str] = set()
        self._helpers: dict[str, Helper] = {}

    async def on(self, machine: str) -> Helper:
        if machine not in self._started:
            self._started.add(machine)
            self._tasks.start(self._run(machine))
        await self._tasks.until(lambda: machine in self._helpers)
        return self._helpers[machine]

    async def _run(self, machine: str) -> None:
        async with self._pods.session("helper", machine) as session:
            helper = Helper(machine, session)
            try:
                with contextlib.suppress(OSError):
                    await helper.call("ping", timeout_s=FIRST_RESPONSE_S)
                    self._helpers[machine] = helper
                    await helper.renew_lease()
                self._tasks.fail(self._pods.lost(helper.name))
            finally:
                await helper.close()
