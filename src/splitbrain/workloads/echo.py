"""The ``echo`` workload, which is the simplest first test for a new program."""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.workloads.echo import EchoChecker
from splitbrain.contracts.generator import Context
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import HarnessError
from splitbrain.harness.generator import lift
from splitbrain.history.op import Op
from splitbrain.workloads.clients import Rpc, SessionClient


class EchoClient(SessionClient):
    """Sends ``echo`` requests and returns the echoed message."""

    async def _do(self, session: Rpc, op: Op) -> Any:
        if op.f != "echo":
            raise HarnessError(f"unknown operation {op.f!r}: expected echo")
        return (await session.call("echo", "echo", echo=op.value))["echo"]


def echo(spec: TestSpec) -> Workload:
    """Every node must echo back the messages that it receives.

    Clients send random messages, and each response must contain the same message. Use this workload
    to verify that a new program starts and speaks the protocol.
    """

    def make_request(test: object, ctx: Context) -> dict[str, str]:
        return {"f": "echo", "value": f"Please say {ctx.random.randrange(1000)}"}

    return Workload(
        name="echo",
        vocabulary="rpc",
        generator=lift(make_request),
        client=EchoClient,
        checkers={"echo": EchoChecker()},
        functions=("echo",),
    )


WORKLOADS = {"echo": echo}
