"""Plugins that extend the base classes and the bundled systems of earlier releases."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

import splitbrain as sb
from splitbrain import Fault, Limit, TestSpec
from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.system import longest_op_timeout_s, op_timeout_of
from splitbrain.nemesis.faults import ALL
from splitbrain.runner.catalog import builtin, load
from splitbrain.runner.draws import possible_faults
from splitbrain.runner.faults import faults_of
from splitbrain.runner.old_plugins import current_system
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.runner.specify import make_spec
from splitbrain.systems.etcd import Etcd
from splitbrain.systems.minitikv.system import Minitikv
from tests.contracts.test_options import list_options
from tests.contracts.test_variation import draws, store_draws
from tests.nemesis import test_python_programs as simulated
from tests.nemesis.test_routines import (
    ROUTINES,
    SPEC,
    Refusing,
    effects,
    run,
    spec_with,
    with_etcd,
)
from tests.systems.test_deployment import Memory, Queues

CATALOG = builtin()
HERE = Path(__file__).parent


class Plain(sb.ProgramSystem):
    """Nodes that only accept connections, with a method that is not an operation."""

    name = "plain"
    client = Refusing

    def program(self, spec, node, links):
        host, port = node.address.split(":")
        argv = (sys.executable, "-m", "http.server", "--bind", host, port)
        return sb.Program(name="http", argv=(*argv, "--directory", node.data_dir))

    def initialize(self):
        raise AssertionError


class Undecorated(Etcd):
    """A plugin that uses the names of operations for its own purposes."""

    def compact(self):
        raise AssertionError

    def add_node(self):
        raise AssertionError


# --- declarations ----------------------------------------------------------------------------------


def test_duck_typed_system_gets_defaults_for_missing_attributes() -> None:
    class Shop:
        name, vocabularies, election_s, ports = "shop", frozenset({"kv"}), 2.0, ("peer",)

        def withstands(self, spec: TestSpec) -> dict[Fault, Limit]:
            return {Fault.KILL: Limit()}

    catalog = msgspec.structs.replace(CATALOG, systems={**CATALOG.systems, "shop": Shop})
    shop_spec = TestSpec(
        workload="register", system="shop", substrate="local", nemesis=("kill",)
    )
    test = resolve(shop_spec, catalog)
    assert test.system.ports == ("peer",)
    assert test.system.op_timeout_s(shop_spec) == 4
    assert not test.outside
    assert not test.system.bound


@pytest.mark.parametrize(
    ("default_s", "options", "client_s", "harness_s"),
    [(9.0, {}, 9.0, 9.0), (0.5, {}, 0.5, 2.0), (9.0, {"op-timeout": 0.3}, 0.3, 0.3)],
)
def test_the_harness_waits_at_least_as_long_as_the_client(
    default_s: float, options: dict[str, float], client_s: float, harness_s: float
) -> None:
    class Store(sb.System):
        def default_op_timeout_s(self, spec: TestSpec) -> float:
            return default_s

    spec = TestSpec(workload="", options=options)

    assert (
        Store().op_timeout_s(spec) == op_timeout_of(current_system(Store()), spec) == client_s
    )
    assert longest_op_timeout_s(current_system(Store()), spec) == harness_s


@pytest.mark.parametrize("missing", ["program", "client"])
def test_system_without_program_or_client_is_rejected(missing: str) -> None:
    parts = {"name": "half", "program": Plain.program, "client": Refusing}
    half = type("Half", (sb.ProgramSystem,), {k: v for k, v in parts.items() if k != missing})
    with pytest.raises(sb.RequestError, match="'half' must define the method program"):
        half().validate(TestSpec(workload="register"))


def test_old_attributes_and_methods_become_declarations():
    class Store(Plain):
        needs = {"store": "store-server"}  # noqa: RUF012
        same_addresses = True
        data_files = ("*.log",)
        expected_log_lines = ("has a gap",)
        retried_vocabularies = frozenset({"kv"})

        def withstands(self, spec):
            return {Fault.POWER: Limit()}

        def level(self, spec):
            return "serializable"

        def client_nodes(self, spec):
            return ("n1",)

        def world_options(self, spec, choices):
            return {"cache": 1}

    system = current_system(Store())
    assert system.server == sb.Server(
        requires=Store.needs,
        same_addresses=True,
        data_files=("*.log",),
        expected_log_lines=("has a gap",),
    )
    assert system.driver == sb.Driver(retries={"kv"}, timestamps=True)
    assert system.faults(SPEC).kinds == {Fault.POWER: Limit()}
    assert system.consistency(SPEC) == "serializable"
    assert client_nodes_of(system, SPEC) == ("n1",)
    assert draws(system, SPEC, 1) == [{"cache": 1}]


HUNTED = """
import splitbrain as sb

class Store(sb.ProgramSystem):
    name, client = "store", lambda address, timeout_s: None
    hunt_settings = {
        "snapshot-every": (1, 10),
        "gc": (None, False, False, False),
        "batch": lambda spec: (1,) if spec.options.get("engine") == "lsm" else (),
    }
    hunt_options = {"engine": ("lsm",)}
    hunt_client_options = {"pipeline": (8,)}

    def program(self, spec, node, links): ...

SYSTEMS = {"store": Store}
OPTIONS = {"engine": "The engine.", "pipeline": "The depth.", **Store.setting_options()}
"""


def test_hunt_tables_are_drawn_and_their_settings_are_options(tmp_path):
    plugin = tmp_path / "store.py"
    plugin.write_text(HUNTED)
    catalog = load([str(plugin)], CATALOG)
    drawn = set().union(*store_draws(catalog))
    assert drawn == {"store.snapshot-every", "store.gc", "store.batch", "engine", "pipeline"}
    settings = {"workload": "register", "system": "store", "on": "local", "nemesis": "none"}
    options = ["store.gc=false", "etcd.pre-vote=true"]  # a bundled system's setting is accepted
    test = resolve(make_spec({**settings, "options": options}, catalog), catalog)
    assert test.system.settings_for(test.spec) == {"gc": "false"}


# --- extensions of bundled systems ----------------------------------------------------------------


def test_the_election_timeout_follows_its_setting():
    spec = TestSpec(workload="register", options={"etcd.election-timeout": 200})
    assert sb.bundled("system", "etcd")().election_timeout_s(spec) == 0.2


def test_a_plugin_does_not_inherit_the_hunt_tables_of_a_bundled_system():
    assert not any(draws(current_system(Undecorated()), TestSpec(workload="register"), 20))


def test_a_plugin_inherits_the_options_of_a_bundled_system(tmp_path):
    plugin = tmp_path / "mine.py"
    plugin.write_text(
        "import splitbrain as sb\n"
        "class Mine(sb.bundled('system', 'postgres')): name = 'mine'\n"
        "SYSTEMS = {'mine': Mine}\n"
    )
    options = list_options("--system", "mine", "--load", str(plugin))
    assert options.keys() & {"fsync", "log-bin"} == {"fsync"}


def test_undecorated_methods_are_not_operations():
    system = current_system(Undecorated())
    assert set(inside_model(SPEC, CATALOG, system=system)) <= set(ALL)
    assert possible_faults(SPEC, CATALOG, system).keys().isdisjoint(ROUTINES)
    for name, method in (("compact", "compact"), ("change-members", "add_node")):
        spec = spec_with(nemesis=(name,))
        reason = faults_of(spec, system, {}).nemeses[name].missing(spec, system)
        assert f"does not declare the operation {method}" in reason


def test_existing_servers_are_rejected_if_the_system_cannot_clean_up():
    pytest.importorskip("pymongo", reason="pip install pymongo")
    mongodb = sb.bundled("system", "mongodb")

    class Careless(mongodb):
        drop_namespace = sb.NamespacedSystem.drop_namespace

    spec = spec_with(system="mongodb", options={"endpoints": "mongodb://127.0.0.1:1"})
    mongodb().validate(spec)
    with pytest.raises(sb.RequestError, match="drop_namespace"):
        Careless().validate(spec)


def test_only_an_overridden_program_keeps_the_working_directory():
    nats = sb.bundled("system", "nats")

    class Own(nats):
        def program(self, spec, node, links):
            return sb.Program(name="own", argv=("bin/nats-server",))

    assert current_system(nats()).extends.server.native
    assert not current_system(Own()).extends.server.native


def test_the_old_constructor_of_existing_brokers_keeps_its_arguments():
    pytest.importorskip("aiormq", reason="pip install aiormq")
    from splitbrain.systems.rabbitmq.running import ExistingBrokers

    endpoints = [SimpleNamespace(url="amqp://127.0.0.1:1")]
    ledger = object()
    brokers = ExistingBrokers(SPEC, endpoints, SimpleNamespace(timeout_s=7.0), ledger)
    assert brokers.prefix.startswith("splitbrain:")
    assert brokers.deployment.address("n2") == "amqp://127.0.0.1:1"
    assert (brokers.deployment.timeout_s, brokers.deployment._ledger) == (7.0, ledger)


def test_an_extension_of_minitikv_runs_and_has_its_own_fault_model():
    class Frail(Minitikv):
        fault_model = {Fault.PAUSE: Limit()}  # noqa: RUF012

    assert current_system(Frail()).faults(SPEC).kinds.keys() == {Fault.PAUSE}
    assert simulated.run({"system": Frail}, "register", nodes=1, time_limit=1).valid


@with_etcd
@pytest.mark.deep
def test_an_extension_of_etcd_inherits_and_overrides_operations(tmp_path):
    calls = set()

    class Fork(Etcd):
        def program(self, spec, node, links):
            calls.add("program")
            return super().program(spec, node, links)

        @sb.operation
        async def add_node(self, run, node, via):
            calls.add("add_node")
            await super().add_node(run, node, via)

        @sb.maintenance(probe=Etcd._oldest_readable_revision)
        async def compact(self, run, node):
            calls.add("compact")
            await super().compact(run, node)

    result, proofs = run(
        Fork, tmp_path, ("defragment", "n1"), ("compact", "n3"), ("change-members", "n2")
    )
    assert result.valid, result
    assert effects(proofs) == {
        "defragment": [True],
        "compact": [True],
        "change-members": [True],
    }
    assert calls == {"program", "add_node", "compact"}


# --- runs -----------------------------------------------------------------------------------------


def test_a_system_can_be_its_own_running_system():
    data = {}

    class Store(sb.System):
        name = "store"

        async def start(self, spec, testbed, random, pacer):
            return self

        async def kv(self, node):
            return Memory(data)

        async def ready(self):
            pass

        stop = probes = ready

    assert simulated.run({"system": Store}, "register", time_limit=1).valid
    assert data


def test_routine_operations_run_in_the_simulation():
    system = {**simulated.OPERATED, "load": (str(HERE / "operated_service.py"),)}
    faults = [
        (0.5, None, "transfer"),
        (1, None, "sweep", "n2"),
        (1.5, None, "change-members", "n3"),
    ]
    result = simulated.run(system, faults=faults, time_limit=3)
    assert result.valid, result
    assert simulated.effects(result) == {
        "transfer": [True],
        "sweep": [True],
        "change-members": [True],
    }
    result = simulated.run(system, faults=[(0.5, None, "sweep-by-command", "n1")], time_limit=1)
    assert "cannot use node.exec in a simulation" in result.result.summary


def use_existing_servers(system, body):
    """Attach to in-memory servers, pass the running system to ``body``, and clean up."""
    spec = spec_with(options={"endpoints": "memory"})
    adapter = current_system(system)
    adapter.validate(spec)

    async def main():
        running = await adapter.start(spec, SimpleNamespace(nodes={}), None, None)
        await running.ready()
        await body(running)
        await running.stop()

    asyncio.run(main())


def test_an_endpoint_system_deletes_its_keys_but_keeps_its_queues():
    keys, queues = {"x": "theirs"}, {}

    class Shop(sb.EndpointSystem):
        client = Memory
        vocabularies = frozenset({"kv", "queue"})

        def open_client(self, spec, address):
            return Queues(queues) if spec.vocabulary == "queue" else Memory(keys)

        async def server_version(self, address):
            return f"Shop at {address}"

        async def server_time(self, address):
            return 12.5

    async def body(running):
        await (await running.kv("n1")).put("x", 1)
        await (await running.queue("n1")).enqueue("q", 1)
        assert len(keys) == 2
        assert await running.server_versions() == ["Shop at memory"]
        assert await running.server_time("n1") == 12.5

    use_existing_servers(Shop(), body)
    assert keys == {"x": "theirs"}
    assert list(queues.values()) == [[1]]


def test_a_namespaced_system_creates_and_drops_its_namespace():
    buckets = {}

    class Store(sb.NamespacedSystem):
        client = Memory

        def create_namespace(self, spec, address):
            buckets[self.namespace] = {}

        def open_client(self, spec, address):
            return Memory(buckets[self.namespace])

        def drop_namespace(self, spec, address):
            del buckets[self.namespace]

    async def body(running):
        await (await running.kv("n1")).put("x", 1)
        assert list(buckets.values()) == [{"x": 1}]

    use_existing_servers(Store(), body)
    assert not buckets


@pytest.mark.processes
def test_a_sql_system_waits_for_its_nodes_and_its_leader(tmp_path):
    plugin = HERE / "sql_plugin.py"
    result = sb.run(
        "set", load=plugin, system="shop", nodes=3, time_limit=0.5, results_dir=tmp_path
    )
    assert result.valid, result


@pytest.mark.processes
def test_an_undecorated_initialize_is_not_called(tmp_path):
    options = {"recovery-seconds": 0.1}
    sb.run(
        "register", system=Plain, nodes=1, time_limit=0.1, options=options, results_dir=tmp_path
    )


@pytest.mark.deep
@pytest.mark.processes
def test_a_cluster_is_formed_once_and_data_is_erased_only_after_the_removal(tmp_path):
    calls, cluster = [], set()

    def log(call, node):
        calls.append((call, node.state().status, (Path(node.data_dir) / ".data").exists()))

    class Formed(Plain):
        @sb.operation
        def initialize(self, spec, testbed):
            log("initialize", testbed.node("n2"))
            if len(calls) == 1:
                raise ConnectionRefusedError
            (Path(testbed.node("n2").data_dir) / ".data").touch()
            cluster.update(spec.nodes)

        @sb.operation
        def members(self, run, node):
            return sorted(cluster)

        @sb.operation
        def remove_node(self, run, node, via):
            log("remove", run.testbed.node(node))
            if len(calls) == 3:
                return  # acknowledged, but lost
            cluster.remove(node)
            raise TimeoutError

        @sb.operation(start_first=True)
        def add_node(self, run, node, via):
            log("add", run.testbed.node(node))
            cluster.add(node)

    _, proofs = run(
        Formed, tmp_path, ("change-members", "n2"), options={"recovery-seconds": 0.1}
    )
    assert effects(proofs) == {"change-members": [True]}
    assert calls == [
        *[("initialize", "running", False)] * 2,
        *[("remove", "running", True)] * 2,
        ("add", "running", False),
    ]
