"""Tests of routine operations as faults: selection, rejection, and runs on a real etcd."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import splitbrain as sb
from splitbrain.checkers.bands import fault_bands, observations
from splitbrain.contracts.instrumented import Instrumented
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.errors import HarnessError, Unsupported
from splitbrain.nemesis.faults import ALL, members
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.runner.catalog import builtin, with_faults
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.faults import faults_of
from splitbrain.runner.resolve import inside_model
from splitbrain.runner.sequence_selection import SequenceSupport
from splitbrain.systems.etcd.deployment import EtcdDeployment
from splitbrain.systems.etcd.system import EtcdSystem
from splitbrain.systems.lifecycle import validate_system
from tests.databases.etcd.server import ETCD, MISSING

ROOT = Path(__file__).resolve().parents[2]
NODES = ("n1", "n2", "n3")
ROUTINES = ("change-members", "transfer", "compact", "defragment")
SPEC = sb.TestSpec(workload="register", system="etcd", substrate="local", nodes=NODES)


def with_etcd(test):
    return pytest.mark.processes(pytest.mark.skipif(ETCD is None, reason=MISSING)(test))


def spec_with(**changes):
    return msgspec.structs.replace(SPEC, **changes)


def custom_fault(name):
    return type("Custom", (sb.FaultInjector,), {"name": name})


class WithoutOperations(EtcdSystem):
    client = object
    faults = sb.FaultModel()
    Deployment = sb.Deployment


def etcd_with(deployment, base=EtcdSystem):
    return type("Etcd", (base,), {"Deployment": deployment})


def test_all_includes_operations_only_for_the_system_that_promises_them():
    catalog = builtin()
    assert inside_model(SPEC, catalog)[-4:] == ROUTINES
    assert "change-members" not in inside_model(spec_with(nodes=NODES[:2]), catalog)
    plain = WithoutOperations()
    assert set(inside_model(SPEC, catalog, system=plain)) <= set(ALL)
    assert possible_faults(SPEC, catalog, plain).keys().isdisjoint(ROUTINES)
    with_plugin = with_faults(catalog, {"defragment": custom_fault("defragment")})
    assert "defragment" not in inside_model(SPEC, with_plugin)


def test_the_most_specific_fault_of_a_name_applies():
    def origin(system, name, plugins={}):  # noqa: B006
        spec = spec_with(nemesis=(name, "split"))
        fault = faults_of(spec, system, plugins).injectors[name]
        return "routine" if issubclass(fault, RoutineFault) else fault.__module__

    class Borrower(sb.SystemUnderTest, Instrumented):
        admin_actions = frozenset({"compact"})

    assert "minitikv" in origin(sb.bundled("database", "minitikv")(), "transfer")
    assert "minitikv" in origin(Borrower(), "compact")
    assert origin(Borrower(), "transfer") == origin(EtcdSystem(), "compact") == "routine"
    for name in ("change-members", "defragment"):
        assert origin(EtcdSystem(), name, {name: custom_fault(name)}) == __name__
    with pytest.raises(HarnessError, match="two faults are named 'kill'"):
        origin(EtcdSystem(), "kill", {"mine": custom_fault("kill")})


@pytest.mark.parametrize(
    ("system", "name", "changes", "reason"),
    [
        (WithoutOperations, "compact", {}, "does not declare the operation compact"),
        (WithoutOperations, "change-members", {}, "does not declare the operations members"),
        (EtcdSystem, "transfer", {"nodes": ("n1",)}, "needs at least 2 nodes"),
        (EtcdSystem, "compact", {"options": {"compose": "app"}}, "may discard data"),
        (EtcdSystem, "change-members", {"options": {"compose": "app"}}, "erases a node's data"),
    ],
)
def test_impossible_operations_are_rejected(system, name, changes, reason):
    spec = spec_with(nemesis=(name,), substrate="docker", **changes)
    made = system()
    assert reason in faults_of(spec, made, {}).nemeses[name].missing(spec, made)


def test_operations_are_rejected_on_existing_servers():
    with pytest.raises(Unsupported, match="--endpoints"):
        validate_system(
            EtcdSystem(),
            spec_with(nemesis=("compact",), options={"endpoints": "http://127.0.0.1:1"}),
        )


def test_sequences_take_a_snapshot_on_a_system_without_compactions():
    class Snapshots(sb.Deployment):
        @sb.maintenance(probe=lambda self, node: 0)
        def snapshot(self, node):
            pass

    class Snapshotting(WithoutOperations):
        faults = sb.FaultModel(also=["snapshot"])
        Deployment = Snapshots

    catalog = msgspec.structs.replace(builtin(), systems={"etcd": Snapshotting})
    support = SequenceSupport(SPEC, catalog, all_withstood=True)
    assert "snapshot" in support.faults_for(["promoted-laggard"])


def test_decorators_reject_other_names_and_parameters():
    def transfer_leader(self, leader):
        pass

    def kill(self, node):
        pass

    with pytest.raises(TypeError, match=r"\(self, leader, to\)"):
        sb.operation(transfer_leader)
    with pytest.raises(TypeError, match="Use @maintenance"):
        sb.operation(kill)
    with pytest.raises(ValueError, match="reserved"):
        sb.maintenance(probe=kill)(kill)


# --- runs -----------------------------------------------------------------------------------------


def run(system, directory, *starts, **settings):
    """Run faults, given as (name, target), half a second apart. Return the result and proofs."""
    schedule = [
        ScheduledFault(time_ns=i * 500_000_000, f=f"start-{name}", targets=targets)
        for i, (name, *targets) in enumerate(starts)
    ]
    result = sb.run(
        "register",
        system=system,
        faults=msgspec.to_builtins(schedule),
        results_dir=directory,
        **{"nodes": 3, "seed": 1, "time_limit": len(starts) / 2 + 1, **settings},
    )
    return result, {band.fault: observations(band) for band in fault_bands(result.history)}


def effects(proofs):
    return {name: [proof.get("effective") for proof in each] for name, each in proofs.items()}


@with_etcd
def test_etcd_withstands_each_operation(tmp_path):
    starts = [
        ("transfer",),
        ("defragment", "n1"),
        ("compact", "n3"),
        ("change-members", "leader"),
    ]
    result, proofs = run("etcd", tmp_path, *starts, time_limit=3.5)
    assert result.verdict == "valid", result
    assert effects(proofs) == {name: [True] for name in ROUTINES}


class Hasty(EtcdSystem):
    """Shortens the time for which faults wait for their effect."""

    election_s = 0.2

    def timeouts(self, spec):
        return sb.Timeouts(election_s=self.election_s, operation_s=2.0)


class Idle(EtcdDeployment):
    """Acknowledges every operation without performing it."""

    async def transfer_leader(self, leader, to):
        pass

    async def remove_node(self, node, via):
        pass

    @sb.maintenance(probe=EtcdDeployment._oldest_readable_revision)
    async def compact(self, node):
        pass

    @sb.maintenance(probe=EtcdDeployment._defragmentation_count)
    async def defragment(self, node):
        pass


@with_etcd
def test_operations_that_do_nothing_have_no_effect_and_erase_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(members, "erase_command", lambda *_: ("touch", f"{tmp_path}/erased"))
    starts = [("transfer",), ("defragment", "n1"), ("compact", "n3"), ("change-members", "n2")]
    monkeypatch.setattr(members.ChangeMembers, "harm", sb.Harm.NONE)  # it would mask the others
    result, proofs = run(etcd_with(Idle, Hasty), tmp_path, *starts)
    assert (result.verdict, result.result.reason) == ("unknown", "no-effect")
    assert effects(proofs) == {name: [False] for name in ROUTINES}
    assert not (tmp_path / "erased").exists()


@with_etcd
@pytest.mark.parametrize("accepts", [True, pytest.param(False, marks=pytest.mark.deep)])
def test_the_final_heal_completes_a_replacement_or_keeps_the_node_out(
    accepts, tmp_path, monkeypatch
):
    heal, patience = members.ChangeMembers.heal, members._PATIENCE_T

    class Interrupted(EtcdDeployment):
        """Makes the fault give up soon after the removal, because it cannot add the node."""

        is_healing = False

        async def remove_node(self, node, via):
            await super().remove_node(node, via)
            monkeypatch.setattr(members, "_PATIENCE_T", 1.0)

        async def add_node(self, node, via):
            if not (self.is_healing and accepts):
                raise sb.Definite("refused")
            await super().add_node(node, via)

    async def heal_with_patience(self):
        Interrupted.is_healing = True
        monkeypatch.setattr(members, "_PATIENCE_T", patience if accepts else 1.0)
        await heal(self)

    monkeypatch.setattr(members.ChangeMembers, "heal", heal_with_patience)
    options = {} if accepts else {"recovery-seconds": 2}
    result, proofs = run(
        etcd_with(Interrupted), tmp_path, ("change-members", "n2"), options=options
    )
    assert effects(proofs) == {"change-members": [False]}
    assert result.verdict == "unknown"
    final = next(op.index for op in result.history if op.value == {"phase": "final"})
    served = {op.node for op in result.history if op.type == "ok" and op.index > final}
    assert served == (set(NODES) if accepts else {"n1", "n3"})


class Refusing:
    def __init__(self, address, timeout_s):
        pass

    def get(self, key, *value):
        raise sb.Definite("refused")

    put = get


class Plain(sb.SystemUnderTest):
    """Nodes that only accept connections."""

    name = "plain"
    client = Refusing

    def program(self, spec, node, links):
        host, port = node.address.split(":")
        argv = (sys.executable, "-m", "http.server", "--bind", host, port)
        return sb.Program(name="http", argv=(*argv, "--directory", node.data_dir))


@pytest.mark.processes
def test_a_cluster_is_formed_once_and_data_is_erased_only_after_the_removal(tmp_path):
    calls, cluster = [], set()

    def log(call, node):
        calls.append((call, node.state().status, (Path(node.data_dir) / ".data").exists()))

    class Forming(sb.Deployment):
        def initialize(self):
            log("initialize", self.testbed.node("n2"))
            if len(calls) == 1:
                raise ConnectionRefusedError
            (Path(self.testbed.node("n2").data_dir) / ".data").touch()
            cluster.update(self.spec.nodes)

        def members(self, node):
            return sorted(cluster)

        def remove_node(self, node, via):
            log("remove", self.testbed.node(node))
            if len(calls) == 3:
                return  # acknowledged, but lost
            cluster.remove(node)
            raise TimeoutError

        @sb.operation(start_first=True)
        def add_node(self, node, via):
            log("add", self.testbed.node(node))
            cluster.add(node)

    class Formed(Plain):
        Deployment = Forming

    _, proofs = run(
        Formed, tmp_path, ("change-members", "n2"), options={"recovery-seconds": 0.1}
    )
    assert effects(proofs) == {"change-members": [True]}
    assert calls == [
        *[("initialize", "running", False)] * 2,
        *[("remove", "running", True)] * 2,
        ("add", "running", False),
    ]


@with_etcd
@pytest.mark.deep
def test_the_example_plugin_gets_the_faults_and_restarts(tmp_path):
    plugin = ROOT / "examples" / "my_etcd" / "my_etcd_operations.py"
    argv = [sys.executable, "-m", "splitbrain", "run", "register", "--load", str(plugin)]
    argv += [
        "--system",
        "my-operated-etcd",
        "--nodes",
        "3",
        "--seed",
        "1",
        "--time-limit",
        "20",
    ]
    argv += [
        "--nemesis",
        "transfer,defragment,restart,change-members",
        "--nemesis-interval",
        "3",
    ]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@with_etcd
def test_a_replacement_does_not_wait_for_a_crashed_node(tmp_path):
    polls = []

    class Crashing(EtcdSystem):
        """n3 exits when the replacement of n2 begins, which leaves no majority."""

        def program(self, spec, node, links):
            program = super().program(spec, node, links)
            shell = ("sh", "-c", 'echo $$ > "$0"; exec "$@"', str(tmp_path / node.name))
            return msgspec.structs.replace(program, argv=(*shell, *program.argv))

        class Deployment(EtcdDeployment):
            async def members(self, node):
                polls.append(node)
                if len(polls) == 1:
                    os.kill(int((tmp_path / "n3").read_text()), signal.SIGKILL)
                return NODES if node == "n1" else None

    result, proofs = run(Crashing, tmp_path, ("change-members", "n2"))
    assert result.kinds == {"node-crash"}
    assert proofs["change-members"][0]["masked"] == "node-crash"
    assert polls.count("n1") < 60  # the full patience allows 150
