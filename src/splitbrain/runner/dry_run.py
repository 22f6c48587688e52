"""``splitbrain run --dry-run``: prints the commands that a run would execute.

The system and the faults are the same as in a real run, but the testbed records its commands
instead of executing them. Targets, rules and times therefore follow the seed or the fault schedule,
assuming that commands take no time. Lines that depend on the running system, for example on the
current leader, are marked as such.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Mapping, Sequence
from importlib.util import find_spec
from typing import Any

import msgspec

from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import RunningComposite
from splitbrain.contracts.substrate_capabilities import DescribesPlan, Rehearses, provides
from splitbrain.contracts.test import RunContext, Test
from splitbrain.env.random import Random
from splitbrain.errors import SplitbrainError
from splitbrain.harness.generator.choice import any_of
from splitbrain.harness.generator.lift import lift
from splitbrain.harness.generator.threads import nemesis
from splitbrain.harness.heal import OpenFaults
from splitbrain.harness.interpreter import Interpreter, Invoke, Pseudo, WaitUntil
from splitbrain.harness.observers.client_check import why_no_pause
from splitbrain.harness.observers.pausing import strikes_nodes
from splitbrain.harness.phases import Until, schedule_timing, scheduled_faults
from splitbrain.harness.setup import ComposedNemesis
from splitbrain.history.op import NEMESIS, Op
from splitbrain.systems.s3.system import S3System, removal_forecast
from splitbrain.workloads.object_store.traffic import traffic_estimate

_REQUEST_S = 1.0


def object_store_notes(test: Test) -> Iterator[str]:
    """Describe the traffic of a test of an object store, and whether it could remove its data."""
    spec = test.spec
    if estimate := traffic_estimate(spec, test.workload):
        yield estimate
    is_reachable = spec.has_endpoints and not spec.traits.relays_clients
    if isinstance(test.system, S3System) and is_reachable and find_spec("boto3"):
        yield asyncio.run(removal_forecast(spec))


def rehearse(test: Test) -> list[str] | None:
    """Return the commands as lines, or None if the substrate does not run commands.

    Raises:
        SplitbrainError: something that the test needs, such as a container, does not exist.
    """
    if provides(test.substrate, DescribesPlan):
        return list(test.substrate.plan_lines(test.spec))
    if not provides(test.substrate, Rehearses):
        return None
    lines = [
        (
            "# RUN is a placeholder for the run's directories. Names that contain dry-run "
            "differ in each run."
        )
    ]
    ports, needs = test.system.server.ports, test.system.server.requires
    testbed = test.substrate.rehearsal(test.spec, lines.append, tuple(ports), needs)
    asyncio.run(_Rehearsal(test, testbed, lines).rehearse())
    return lines


class _Running(RunningSystem):
    """A stub for the running system."""

    def __init__(self) -> None:
        self.started = RunningSystem()
        self.primary_names: tuple[str, ...] | None = None

    async def primaries(self) -> Sequence[str]:
        """Return the primaries if the system can find them without running nodes."""
        if self.primary_names is None:
            self.primary_names = ()
            with contextlib.suppress(Exception):  # it may need running nodes
                async with asyncio.timeout(_REQUEST_S):
                    self.primary_names = tuple(await self.started.planned_primaries())
        return self.primary_names

    async def run_routine(
        self, run: Any, name: str, is_probe: bool, arguments: Sequence[str]
    ) -> Any:
        return await self.admin(name, {})

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Raise ConnectionRefusedError, since no node is running."""
        raise ConnectionRefusedError(
            "cannot send an admin request, because a dry run starts no nodes"
        )


class _Pacer:
    """A clock whose sleeps take no time."""

    def __init__(self, testbed: Any) -> None:
        self._testbed = testbed

    def monotonic_ns(self) -> int:
        return int(self._testbed.time_ns())

    async def sleep(self, seconds: float) -> None:
        """Return immediately."""


class _Rehearsal:
    """Runs a whole test on a testbed that only records commands."""

    def __init__(self, test: Test, testbed: Any, lines: list[str]) -> None:
        self._test = test
        self._testbed = testbed
        self._lines = lines
        self._running = _Running()
        self._open_faults = OpenFaults()

    async def rehearse(self) -> None:
        """Record the commands for starting, injecting faults, healing and shutting down."""
        spec = self._test.spec
        pacer: Any = _Pacer(self._testbed)
        random = Random(spec.seed)
        try:
            running = self._running.started = await self._test.start_system(
                self._test.system, spec, self._testbed, random.child("system"), pacer
            )
            if isinstance(running, RunningComposite):
                await running.launch_all()
        except SplitbrainError:
            raise
        except Exception as error:  # noqa: BLE001 - a system may call its nodes while it starts
            self._add_line(f"the remaining startup steps need running nodes ({error})")
        await self._rehearse_faults(random.child("nemesis"))
        if strikes_nodes(spec) and not why_no_pause(spec):
            self._add_line("pause all nodes briefly, to verify that the clients use them")
        self._add_line("end")
        await self._testbed.close()

    async def _rehearse_faults(self, random: Random) -> None:
        test, spec = self._test, self._test.spec
        election_s = test.system.timeouts(spec).election_s
        interval_s = spec.nemesis_interval_s
        run_context = RunContext(
            spec=spec,
            testbed=self._testbed,
            running=self._running,
            random=random,
            faults=test.faults,
            limits=test.system.faults(spec).kinds,
            interval_s=5.0 * election_s if interval_s is None else interval_s,
            election_s=election_s,
            serving=test.serving,
            data_files=tuple(test.system.server.data_files),
        )
        packages = tuple(test.packages(run_context))
        composed_nemesis = ComposedNemesis([package.nemesis for package in packages])
        for name in spec.sequences:
            self._add_line(f"sequence {name}: the commands depend on the running system")
        shift_ns, end_ns = schedule_timing(spec, ready_ns=0)
        faults = any_of(
            *(lift(package.generator) for package in packages),
            scheduled_faults(spec.schedule, shift_ns),
        )
        await self._execute(composed_nemesis, Until(nemesis(faults), end_ns))
        self._add_line("heal")
        stops = self._open_faults.stops(composed_nemesis.functions)
        await self._execute(composed_nemesis, nemesis(lift(stops)))
        await composed_nemesis.teardown()

    async def _execute(self, composed_nemesis: ComposedNemesis, generator: Any) -> None:
        """Execute each operation at its scheduled time. Operations take no time."""
        spec, testbed = self._test.spec, self._testbed
        interpreter = Interpreter(
            generator,
            msgspec.structs.asdict(spec),
            concurrency=1,
            random=Random(spec.seed).stream("rehearsal"),
            record=lambda op: None,
            nodes=spec.nodes,
        )
        while True:
            action = interpreter.poll(testbed.now_ns)
            if isinstance(action, WaitUntil):
                testbed.now_ns = max(action.time_ns, testbed.now_ns + 1)
            elif isinstance(action, Pseudo):
                if action.op.f == "sleep":
                    testbed.now_ns += round(float(action.op.value or 0) * 1e9)
                interpreter.complete(action.thread, action.op, testbed.now_ns)
            elif isinstance(action, Invoke):
                completion = await self._invoke(composed_nemesis, action.op)
                self._open_faults.observe(completion)
                interpreter.complete(NEMESIS, completion, testbed.now_ns)
            else:
                return

    async def _invoke(self, composed_nemesis: ComposedNemesis, op: Op) -> Op:
        self._open_faults.observe(op)
        line_index = len(self._lines)
        try:
            completion = await composed_nemesis.invoke(op)
        except SplitbrainError:
            raise
        except Exception as error:  # noqa: BLE001 - a fault may call the running system
            self._add_line(
                f"{_op_text(op)}: the commands depend on the running system ({error})",
                line_index,
            )
            return msgspec.structs.replace(op, type="info")
        self._add_line(f"{_op_text(completion)}{self._leader_remark(op)}", line_index)
        return completion

    def _leader_remark(self, op: Op) -> str:
        """Return a remark if the target depends on a leader that is not yet known."""
        value = op.value if isinstance(op.value, Mapping) else {}
        words = [*value.get("targets", ()), str(value.get("parameters", {}).get("shape", ""))]
        depends_on_leader = any("leader" in str(word) or word == "follower" for word in words)
        if depends_on_leader and not self._running.primary_names:
            return "; the leader is determined at run time"
        return ""

    def _add_line(self, text: str, line_index: int | None = None) -> None:
        time_s = self._testbed.time_ns() / 1e9
        self._lines.insert(
            len(self._lines) if line_index is None else line_index, f"# {time_s:.2f} s  {text}"
        )


def _op_text(op: Op) -> str:
    """Format a fault with its targets and parameters."""
    value = op.value if isinstance(op.value, Mapping) else {}
    parameters = {k: v for k, v in value.get("parameters", {}).items() if k != "cut"}
    words = [op.f, *map(str, value.get("targets") or ())]
    return " ".join([*words, *(f"{name}={setting}" for name, setting in parameters.items())])
