"""An in-memory toy test, with a testbed, a system, a workload and a nemesis."""

import asyncio
import itertools
from types import SimpleNamespace

import msgspec
import pytest

from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.declarations import FaultModel
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import FaultPackage, Test
from splitbrain.contracts.testbed import NodeCrash, NodeState
from splitbrain.contracts.workload import Workload
from splitbrain.errors import Definite, NodeFailed
from splitbrain.harness.driver import drive
from splitbrain.harness.generator import mix
from splitbrain.harness.memory_recorder import InMemoryRecorder
from splitbrain.substrates.sim.loop import SimLoop
from tests.runs import run_info


class ToyNode:
    def __init__(self, name, testbed):
        self.name, self.testbed = name, testbed
        self.status = "running"
        self.incarnation = 1
        self.restart_fails = None
        self.log = []

    def state(self):
        return NodeState(status=self.status, incarnation=self.incarnation)

    async def kill(self):
        self.status = "killed"

    async def pause(self):
        self.status = "paused"

    async def resume(self):
        self.log.append("resume")
        self.status = "running"

    async def restart(self):
        self.log.append("restart")
        if self.restart_fails is not None:
            self.status = self.restart_fails
            if self.status == "exited":
                self.testbed.crash(self.name, "exit code 4")
            raise NodeFailed(self.name, "does not start", ["torn"])
        self.status = "running"
        self.incarnation += 1


class ToyNet:
    def __init__(self):
        self.healed = 0

    async def heal(self, id=None):  # noqa: A002
        self.healed += 1


class ToyTestbed:
    def __init__(self, info):
        loop = asyncio.get_running_loop()
        self._loop, self._start = loop, loop.time()
        self.nodes = {name: ToyNode(name, self) for name in info.spec.nodes}
        self.net = ToyNet()
        self.closed = False
        self.unreported_crashes = []

    def node(self, name):
        return self.nodes[name]

    def client_address(self, name):
        return name

    def time_ns(self):
        return round((self._loop.time() - self._start) * 1e9)

    def crash(self, name, reason="exit code 3"):
        node = self.nodes[name]
        node.status = "exited"
        self.unreported_crashes.append(
            NodeCrash(
                node=name,
                time_ns=self.time_ns(),
                incarnation=node.incarnation,
                reason=reason,
                log=("last words",),
            )
        )

    def crashes(self):
        new_crashes, self.unreported_crashes = self.unreported_crashes, []
        return new_crashes

    async def close(self):
        self.closed = True


class ToyKv:
    """One session. Before each operation, it calls the matching function in ``toy.hooks``."""

    def __init__(self, toy, node):
        self.toy, self.node = toy, node

    async def _step(self, f):
        await asyncio.sleep(0.005)
        node = self.toy.testbed.node(self.node)
        if node.status == "paused":
            await asyncio.sleep(3600)
        if node.status != "running":
            raise Definite("refused", f"{self.node} is {node.status}")
        hook = self.toy.hooks.get(f)
        if hook is not None:
            hook(self.toy)

    async def get(self, key):
        await self._step("read")
        return self.toy.data.get(key)

    async def put(self, key, value):
        await self._step("write")
        self.toy.data[key] = value

    async def cas(self, key, old, new):
        await self._step("cas")
        if self.toy.data.get(key) != old:
            raise Definite("cas-mismatch", observed=self.toy.data.get(key))
        self.toy.data[key] = new

    async def close(self):
        self.toy.closed_sessions += 1


class ToyClient:
    def __init__(self, open_kv, session=None):
        self.open_kv, self.session = open_kv, session

    async def open(self, node):
        return ToyClient(self.open_kv, await self.open_kv(node))

    async def setup(self):
        pass

    async def invoke(self, op):
        value = op.value
        if op.f == "read":
            value = await self.session.get(op.key)
        elif op.f == "write":
            await self.session.put(op.key, value)
        else:
            await self.session.cas(op.key, *value)
        return msgspec.structs.replace(op, type="ok", value=value)

    async def teardown(self):
        pass

    async def close(self):
        await self.session.close()


class ToySystem(SelfManaged, RunningSystem):
    """Acts as both the system and the running system."""

    name = "toy"
    faults = FaultModel((Fault.KILL, Fault.PAUSE))

    def __init__(self, toy):
        self.toy = toy
        self.stopped = False
        self.openers = {"kv": self.kv}

    async def start(self, spec, testbed, random, pacer):
        self.toy.testbed = testbed
        return self

    async def ready(self):
        await asyncio.sleep(self.toy.boot_s)

    async def kv(self, node):
        error = self.toy.open_errors.get(node)
        if error is not None:
            raise error
        self.toy.opened.append(node)
        return ToyKv(self.toy, node)

    async def settings(self):
        return {"durable": "off"}

    async def probes(self):
        return {"some-bug": 7}

    async def stop(self):
        self.stopped = True


class ToyNemesis:
    functions = frozenset(
        {"start-kill", "stop-kill", "start-pause", "stop-pause", "start-jump"}
    )

    def __init__(self, toy):
        self.toy = toy
        self.healed = 0

    async def setup(self):
        pass

    async def invoke(self, op):
        await asyncio.sleep(0.01)
        for name in op.value.get("targets", ()):
            node = self.toy.testbed.node(name)
            action = {"start-kill": node.kill, "stop-kill": node.restart,
                   "start-pause": node.pause, "stop-pause": node.resume}.get(op.f)  # fmt: skip
            if action is not None:
                await action()
        proof = [{"target": name, "effective": True} for name in op.value.get("targets", ())]
        return msgspec.structs.replace(op, type="info", value={**op.value, "proof": proof})

    async def teardown(self):
        self.healed += 1
        for node in self.toy.testbed.nodes.values():
            if node.status == "paused":
                await node.resume()


def _workload(final):
    values = itertools.count()
    return Workload(
        name="toy",
        vocabulary="kv",
        generator=mix(
            lambda: {"f": "read", "key": "x"},
            lambda: {"f": "write", "key": "x", "value": next(values)},
        ),
        final_generator=final,
        client=ToyClient,
        checkers={},
        functions=("read", "write"),
    )


class ToyRecorder(InMemoryRecorder):
    """A recorder that also keeps the operations as objects, and counts the flushed ones."""

    def __init__(self):
        super().__init__()
        self.ops, self.flushed = [], 0

    def op(self, op):
        super().op(op)
        self.ops.append(op)

    def flush(self):
        self.flushed = len(self.ops)


class Toy:
    """One toy test and its parts. ``run`` returns the final progress."""

    def __init__(self, *, final=None, faults=None, **spec):
        self.data, self.hooks, self.open_errors, self.opened = {}, {}, {}, []
        self.closed_sessions, self.boot_s = 0, 0.5
        self.testbed = None
        self.recorder = ToyRecorder()
        self.system = ToySystem(self)
        self.nemesis = ToyNemesis(self)
        self.packages = None
        self.faults, self.heals = faults, None
        defaults = {
            "workload": "toy", "substrate": "sim", "nodes": ("n1", "n2", "n3"), "concurrency": 3,
            "rate_hz": 50.0, "time_limit_s": 4.0,
        }  # fmt: skip
        self.spec = TestSpec(**{**defaults, **spec})
        self.workload = _workload(final)
        self.progress = []
        self.marks = {}

    def _packages(self, run_context):
        self.run_context = run_context
        return (
            FaultPackage(
                name="toy", faults=frozenset({Fault.KILL}), nemesis=self.nemesis,
                generator=self.faults, final_generator=self.heals,
            ),
        )  # fmt: skip

    async def open(self, info):
        return ToyTestbed(info)

    served_rest = checks_restarts = False

    def test(self):
        return Test(
            spec=self.spec, workload=self.workload, system=self.system, substrate=self,
            packages=self._packages, served_rest=self.served_rest,
            checks_restarts=self.checks_restarts,
        )  # fmt: skip

    def run_info(self):
        return run_info(self.spec, events=self.recorder.event)

    def run(self, *, timed_actions=None, stop_at=None, cancel_at=None, real=False):
        async def main():
            running = asyncio.get_running_loop()
            stop = asyncio.Event()
            task = running.create_task(
                drive(
                    self.test(),
                    self.run_info(),
                    self.recorder,
                    stop=stop,
                    progress=self.progress.append,
                    read_marks=lambda: self.marks,
                )
            )
            if stop_at is not None:
                running.call_later(stop_at, stop.set)
            if cancel_at is not None:
                running.call_later(cancel_at, task.cancel)
            for time_s, action in (timed_actions or {}).items():
                running.call_later(time_s, action, self)
            return await task

        return asyncio.run(main()) if real else SimLoop().run(main)

    # --- the history ---

    def ops(self, **fields):
        return [
            op
            for op in self.recorder.ops
            if all(getattr(op, name) == value for name, value in fields.items())
        ]

    def phases(self):
        return {op.value["phase"]: op for op in self.ops(f="phase")}


@pytest.fixture
def toy():
    return Toy


@pytest.fixture
def toys():
    """The classes from this module that tests need."""
    return SimpleNamespace(ToyClient=ToyClient)
