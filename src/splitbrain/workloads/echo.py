"""``echo``: every node must echo the messages that it receives; the first test of a new program."""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.echo import EchoChecker
from splitbrain.contracts.generator import Context
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import HarnessError
from splitbrain.harness.generator import lift
from splitbrain.history.op import Op
from splitbrain.workloads.clients import Rpc, SessionClient


class EchoClient(SessionClient):
    """``echo``: the node's answer must be what it was sent."""

    async def _do(self, session: Rpc, op: Op) -> Any:
        if op.f != "echo":
            raise HarnessError(f"echo has no operation {op.f!r}")
        return (await session.call("echo", "echo", echo=op.value))["echo"]


def echo(spec: TestSpec) -> Workload:
    """Every node must echo the messages that it receives."""

    def say(test: object, ctx: Context) -> dict[str, str]:
        return {"f": "echo", "value": f"Please say {ctx.random.randrange(1000)}"}

    return Workload(
        name="echo",
        vocabulary="rpc",
        generator=lift(say),
        client=EchoClient,
        checkers={"echo": EchoChecker()},
        functions=("echo",),
    )


WORKLOADS = {"echo": echo}
