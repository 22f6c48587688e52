"""A system's description, and the life cycle of its deployment."""

from __future__ import annotations

import asyncio
import inspect
import re
import sys
from collections import ChainMap
from pathlib import Path
from types import MappingProxyType, SimpleNamespace
from typing import Generic, TypeVar

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.contracts.deployment import PROTOCOLS
from splitbrain.contracts.routine import PARAMETERS
from splitbrain.runner.catalog import builtin, with_system_options
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.runner.specify import make_spec
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.written_keys import ALL_WRITES, TrackedSession


def members(kind):
    return {name for name in (*vars(kind), *kind.__annotations__) if not name.startswith("_")}


def test_the_base_classes_stay_small():
    assert len(members(sb.SystemUnderTest)) + len(members(sb.Deployment)) <= 25


def test_no_code_probes_a_system_for_an_attribute():
    probe = re.compile(r"\b(?:get|has)attr\(\s*[^,\n]*(?:system|running|deployment)\b.*?,\s*\"")
    source = Path(sb.__file__).parent
    files = source.rglob("*.py")
    assert [match for path in files for match in probe.findall(path.read_text())] == []


class Memory:
    def __init__(self, data):
        self.data = data

    async def get(self, key):
        await asyncio.sleep(0.001)
        return self.data.get(key)

    async def put(self, key, value):
        self.data[key] = value

    async def cas(self, key, old, new):
        if self.data.get(key) != old:
            raise sb.Definite("cas-mismatch")
        self.data[key] = new

    async def delete(self, key):
        self.data.pop(key, None)


def run(system, directory, workload="register", **settings):
    defaults = {"on": "local", "nemesis": "none", "time_limit": 1}
    return sb.run(workload, system=system, results_dir=directory, **defaults | settings)


def traced(calls, *, failing=""):
    def step(name, result=None):
        def method(self, *_):
            calls.append(name)
            if name == failing:
                raise sb.Definite("refused")
            return result

        return method

    class Traced(sb.SystemUnderTest):
        def program(self, spec, node, links):
            return sb.Program(
                name="idle", argv=(sys.executable, "-c", "import signal; signal.pause()")
            )

        class Deployment(sb.Deployment):
            initialize, wait_ready, is_ready = step("form"), step("wait"), step("ready", True)
            check_servers, create_namespace = step("check"), step("create")
            drop_namespace, close = step("drop"), step("close")

            def __init__(self):
                self.data = {}

            def open_client(self, address, vocabulary):
                calls.append("client")
                return Memory(self.data)

    return Traced


@pytest.mark.processes
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"nodes": 2}, "form wait ready create client close"),
        ({"endpoints": "a:1,b:1"}, "check create client drop close"),
    ],
)
def test_one_deployment_serves_started_and_existing_servers(settings, expected, tmp_path):
    calls = []
    assert run(traced(calls), tmp_path, **settings).valid
    assert list(dict.fromkeys(calls)) == expected.split()


@pytest.mark.processes
@pytest.mark.parametrize(
    ("failing", "expected"), [("check", "check close"), ("create", "check create drop close")]
)
def test_a_namespace_is_dropped_only_if_it_may_exist(failing, expected, tmp_path):
    calls = []
    with pytest.raises(sb.HostError, match="cannot use the server at a:1"):
        run(traced(calls, failing=failing), tmp_path, endpoints="a:1")
    assert calls == expected.split()


@pytest.mark.processes
def test_existing_data_is_neither_read_nor_changed(tmp_path):
    data = dict.fromkeys(map(str, range(100)), "theirs")

    class Shared(sb.SystemUnderTest):
        client = staticmethod(lambda address, timeout_s: Memory(data))

    assert run(Shared, tmp_path, endpoints="a:1").valid
    assert data == dict.fromkeys(map(str, range(100)), "theirs")


@pytest.mark.parametrize(
    ("methods", "client", "advice"),
    [
        (("create_namespace", "drop_namespace"), Memory, "Define open_client"),
        ((), type("Bare", (), {"get": Memory.get, "put": Memory.put}), r"define delete\(key\)"),
    ],
)
def test_a_client_that_would_harm_existing_servers_is_rejected(
    methods, client, advice, tmp_path
):
    kind = type("Servers", (sb.Deployment,), dict.fromkeys(methods, lambda self: None))
    system = type("Store", (sb.SystemUnderTest,), {"client": client, "Deployment": kind})
    with pytest.raises(sb.RequestError, match=advice):
        run(system, tmp_path, endpoints="a:1")


class Queues:
    def __init__(self, data):
        self.data = data

    async def enqueue(self, queue, element):
        self.data.setdefault(queue, []).append(element)

    async def dequeue(self, queue):
        if not self.data.setdefault(queue, []):
            raise sb.Definite("empty")
        return self.data[queue].pop(0)

    async def drain(self, queue):
        elements, self.data[queue] = self.data.get(queue, []), []
        return elements


@pytest.mark.processes
@pytest.mark.parametrize("can_delete", [True, False])
def test_queues_are_deleted_or_named_in_a_warning(can_delete, tmp_path, caplog):
    data = {"queue-0": ["theirs"]}
    kind = type("Client", (Queues,), {"delete": Memory.delete} if can_delete else {})
    clients = {"queue": lambda address, timeout_s: kind(data)}
    system = type("Broker", (sb.SystemUnderTest,), {"client": clients})
    assert run(system, tmp_path, "queue", endpoints="a:1").valid
    assert (data == {"queue-0": ["theirs"]}) is can_delete
    assert ("Delete the queues that begin with splitbrain:" in caplog.text) is not can_delete


@pytest.mark.parametrize("error", [RuntimeError, sb.HostError, asyncio.CancelledError])
def test_a_failed_cleanup_names_the_namespace(error, caplog):
    class Servers(sb.Deployment):
        def create_namespace(self):
            pass

        async def drop_namespace(self):
            raise error("refused")

    spec = sb.TestSpec(workload="register", substrate="local", options={"endpoints": "a:1"})
    cluster = DeployedCluster(sb.SystemUnderTest(), spec, None, Servers)
    asyncio.run(cluster.ready())
    with pytest.raises((sb.HostError, asyncio.CancelledError)) as caught:
        asyncio.run(cluster.stop())
    assert f"Delete {cluster.deployment.namespace} yourself" in f"{caught.value}{caplog.text}"


def test_the_keys_of_a_batch_are_recorded_for_deletion():
    keys = set()
    client = SimpleNamespace(write_many=lambda prefix, changes: None)
    TrackedSession(client, keys, ALL_WRITES).write_many("feed/", {"a": 1, "b": None})
    assert keys == {"feed/a", "feed/b"}


def test_a_systems_option_is_separate_from_a_built_in_one_of_the_same_name(tmp_path):
    seen = []

    class StoreOptions(sb.Options):
        op_timeout: str = sb.option("never", "When the store gives up.")

    class MyStore(sb.SystemUnderTest):
        options = StoreOptions

        class Deployment(sb.Deployment):
            async def launch(self, start):
                self.data = {}
                seen.append((StoreOptions.of(self.spec).op_timeout, self.timeout_s))

            async def open_session(self, node, vocabulary):
                return Memory(self.data)

    for options in ({"op-timeout": 3}, {"my-store.op-timeout": "soon"}):
        assert run(MyStore, tmp_path, on="sim", options=options).valid
    assert seen == [("never", 3), ("soon", 2)]


class Plain(sb.SystemUnderTest):
    client = Memory

    def program(self, spec, node, links):
        return sb.Program(name="idle", argv=("true",))


class Lossy(Plain):
    options = MappingProxyType({"lose": "Lose writes."})


def resolved(system, **options):
    catalog = builtin()
    systems = ChainMap({"store": system}, catalog.systems)
    catalog = with_system_options(replace(catalog, systems=systems), [system, Lossy])
    settings = {"workload": "register", "system": "store", "on": "local", "options": options}
    return resolve(make_spec(settings, catalog), catalog)


def test_an_unknown_guarantee_is_rejected_for_a_workload_that_ignores_it():
    def promising(level):
        return type("Store", (Plain,), {"consistency": lambda self, spec: level})

    for level in ("", "eventual", "fifo", "Snapshot Isolation"):
        resolved(promising(level))
    with pytest.raises(sb.RequestError, match="returned 'linearisable-ish'"):
        resolved(promising("linearisable-ish"))


def test_a_fault_that_is_limited_to_a_minority_applies_to_a_single_node():
    model = sb.FaultModel({sb.Fault.KILL: sb.Limit(nodes="minority")})
    system = type("Store", (Plain,), {"faults": model})()
    spec = sb.TestSpec(workload="register", substrate="local", nodes=("n1",))
    assert "kill" in inside_model(spec, builtin(), system=system)


def stack_of(system, **options):
    return sb.Stack({"db": sb.Service(system, options=options)}, client=Memory, entry="db")


@pytest.mark.parametrize(
    ("system", "options"),
    [
        (Plain, {"lossy.lose": True}),
        (Plain, {"postgres.fsync": "off"}),
        (stack_of(Plain), {"lossy.lose": True}),
        (stack_of(Plain, **{"lossy.lose": True}), {}),
    ],
)
def test_another_systems_option_is_rejected(system, options):
    with pytest.raises(sb.RequestError, match="has no effect on"):
        resolved(system, **options)


@pytest.mark.parametrize(
    ("system", "options"),
    [
        (type("Child", (Lossy,), {}), {"lossy.lose": True}),
        (stack_of(Lossy), {"lossy.lose": True}),
        (Plain, {"postgres.wal_level": "logical"}),
    ],
)
def test_inherited_options_and_released_settings_are_accepted(system, options):
    assert resolved(system, **options).spec.options.keys() >= options.keys()


@pytest.mark.parametrize(
    ("system", "deployment", "advice"),
    [
        ({"fault": sb.FaultModel()}, {}, "Define faults,"),
        ({"level": lambda self, spec: "serializable"}, {}, "Define consistency,"),
        ({}, {"leads": lambda self, node: True}, "Define is_leader,"),
        ({"faults": [sb.Fault.KILL]}, {}, "must set faults to"),
        ({"is_ready": lambda self, node: True}, {}, "method of its Deployment"),
        ({"server": sb.Server(ports="peer")}, {}, "must set ports to a tuple"),
        ({"client": None}, {}, "must define the attribute client"),
        ({}, {"server_versions": lambda self: []}, "Define server_version,"),
        ({}, {"members": lambda self, run, node: []}, r"members the parameters \(self, node\)"),
        ({}, {"launch": lambda self, start: None}, "launch with async def"),
        ({}, {"faults": sb.FaultModel()}, "Move it to the system"),
    ],
)
def test_a_declaration_that_would_be_ignored_is_rejected(system, deployment, advice):
    body = {
        "client": Memory,
        "Deployment": type("Servers", (sb.Deployment,), deployment),
        **system,
    }
    with pytest.raises(sb.RequestError, match=advice):
        with_system_options(builtin(), [type("Store", (sb.SystemUnderTest,), body)])


def test_a_protocol_whose_method_is_missing_is_rejected():
    class Store(Plain):
        class Deployment(sb.Deployment["Store"], sb.protocols.SavedData):
            def save_data(self):
                pass

    with pytest.raises(sb.RequestError, match="SavedData, but does not define restore_data"):
        resolved(Store)


def test_a_protocol_on_the_system_class_is_rejected():
    class Misplaced(sb.SystemUnderTest, sb.protocols.Cleanup):
        client = Memory

    with pytest.raises(sb.RequestError, match="Cleanup, which describes a Deployment"):
        resolved(Misplaced)


def test_the_protocols_cover_the_routine_operations():
    for name, parameters in PARAMETERS.items():
        (method,) = (vars(protocol)[name] for protocol in PROTOCOLS if name in vars(protocol))
        assert tuple(inspect.signature(method).parameters) == ("self", *parameters)
    assert {protocol.__name__ for protocol in PROTOCOLS} == set(sb.protocols.__all__)


def test_a_deployment_can_have_its_own_type_parameters():
    T = TypeVar("T")

    class Pooled(Generic[T], sb.Deployment):
        pass

    class Store(Plain):
        class Deployment(Pooled[int]):
            pass

    resolved(Store)
