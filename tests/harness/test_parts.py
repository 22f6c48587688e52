"""Client validation, composed nemeses, active faults and canceled operations."""

import asyncio

import msgspec
import pytest

from splitbrain.errors import Definite, HarnessError
from splitbrain.harness.heal import OpenFaults
from splitbrain.harness.setup import ComposedNemesis
from splitbrain.harness.validate import check_client
from splitbrain.harness.workers import ClientWorker
from splitbrain.history.op import NEMESIS, Op

READ = Op(index=4, time_ns=5, process=3, type="invoke", f="read", key="k")


def test_open_must_return_a_client():
    class Half:
        open = setup = close = None

    with pytest.raises(
        HarnessError,
        match=r"open\('n1'\) must return a client, but returned .* missing invoke, teardown",
    ):
        check_client(Half(), Half(), "n1")


class Nemesis:
    def __init__(self, *functions, fails=False):
        self.functions = frozenset(functions)
        self.fails = fails
        self.calls = []

    async def setup(self):
        self.calls.append("setup")

    async def invoke(self, op):
        self.calls.append(op.f)
        return op

    async def teardown(self):
        self.calls.append("teardown")
        if self.fails:
            raise OSError("stuck")


def test_operations_are_routed_to_the_nemesis_that_handles_them():
    kill, cut = Nemesis("start-kill", "stop-kill"), Nemesis("start-partition")
    composed = ComposedNemesis([kill, cut])
    assert composed.functions == kill.functions | cut.functions

    async def main():
        await composed.setup()
        for f in ("start-partition", "stop-kill"):
            await composed.invoke(Op(process=NEMESIS, type="info", f=f))
        with pytest.raises(HarnessError, match=r"no nemesis .* 'start-flood'\. Available"):
            await composed.invoke(Op(process=NEMESIS, type="info", f="start-flood"))

    asyncio.run(main())
    assert kill.calls == ["setup", "stop-kill"]
    assert cut.calls == ["setup", "start-partition"]


def test_two_nemeses_with_the_same_function_are_rejected():
    with pytest.raises(HarnessError, match=r"more than one nemesis .* operations: a, b"):
        ComposedNemesis([Nemesis("a", "b", "c"), Nemesis("b", "a")])


def test_all_nemeses_are_torn_down_even_if_one_fails():
    first, second = Nemesis("a"), Nemesis("b", fails=True)
    with pytest.raises(OSError, match="stuck"):
        asyncio.run(ComposedNemesis([first, second]).teardown())
    assert first.calls == second.calls == ["teardown"]


def nemesis_op(f, **value):
    return Op(process=NEMESIS, type="info", f=f, value=value or None)


def test_open_faults_are_those_without_a_stop():
    functions = frozenset({"start-kill", "stop-kill", "start-jump"})
    faults = OpenFaults()
    for op in (
        nemesis_op("start-kill", id="a", fault="kill", targets=["n1"]),
        nemesis_op("start-kill", id="b", fault="kill", targets=["leader"]),
        nemesis_op("start-jump", id="c", fault="clock-jump"),
        nemesis_op("stop-kill", id="a"),
        # The completion has the resolved target.
        nemesis_op("start-kill", id="b", fault="kill", targets=["n3"], proof=[]),
        nemesis_op("phase", phase="heal"),
    ):
        faults.observe(op)
    assert faults.stops(functions) == [
        {"f": "stop-kill", "value": {"id": "b", "fault": "kill", "targets": ["n3"]}}
    ]
    assert faults.names == ("kill",)
    faults.observe(nemesis_op("heal-all"))
    assert faults.stops(functions) == []


class Stubborn:
    """A client that catches the cancellation of its operation and returns its own result."""

    def __init__(self, answer):
        self.answer = answer

    async def open(self, node):
        return self

    async def invoke(self, op):
        if op.index:
            return msgspec.structs.replace(op, type="ok")
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            if isinstance(self.answer, Exception):
                raise self.answer from None
        return msgspec.structs.replace(op, type=self.answer)

    async def setup(self):
        pass

    teardown = close = setup


@pytest.mark.parametrize(
    ("answer", "kind"),
    [(Definite("aborted"), "info"), ("fail", "info"), (ValueError("x"), "info"), ("ok", "ok")],
)
def test_expired_operation_is_never_recorded_as_failed(answer, kind):
    completions = []

    async def main():
        worker = ClientWorker(
            0, lambda _, op: completions.append(op), completions.append, Stubborn(answer), "n1"
        )
        worker.start()
        for index in range(2):
            worker.give(Op(index=index, process=0, type="invoke", f="write"), 1 << 62)
            await asyncio.sleep(0.01)
            worker.expire("timeout: too long")
            await asyncio.sleep(0.01)
        await worker.stop()

    asyncio.run(main())
    assert [op.type for op in completions] == [kind, "ok"]
