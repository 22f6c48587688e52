"""System files, the declarations of client programs, and ``check-client``."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.commands import check_client
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.testbed import Links
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.system_choice import with_implied_settings

pytestmark = pytest.mark.processes

CLIENT = f"{sys.executable} -S {Path(__file__).with_name('stand_in_client.py')}"
STAND_IN = f"""
command = "{sys.executable} -m splitbrain.skeletons.stand_in {{address}} {{data}}"
client = "{CLIENT}"
nodes = 1
"""
MEMBERSHIP = "[membership]\nlist = 'true'\nremove = 'true'\nadd = 'true'\n"
TOML = """
name = "store"
command = "true {number} {address} {raft.port} --peers={peers} {role} {data}"
join = "--join {n1.address}"
member = "{node}@{raft.address}"
ports = ["raft"]
leader = "echo n1"
election-seconds = "500ms"
faults = ["default", "power"]
minority = ["power"]
[files]
"store.json" = '{"every": {every}}'
[settings]
every = [1000, 5, 50]
[presets]
snapshots = { every = 5 }
"""
PLUGIN = """
import splitbrain as sb

class Store(sb.SystemUnderTest):
    client = object
    election_s = 0.5
    server = sb.Server(ports=("raft",), same_addresses=True)
    faults = sb.FaultModel(
        dict.fromkeys(sb.FaultModel.DEFAULT, sb.Limit()) | {"power": sb.Limit(nodes="minority")}
    )
    variations = sb.Variations(settings={"every": (5, 50)}, presets={"snapshots": {"store.every": 5}})

    def program(self, spec, node, links):
        peers = ",".join(f"{name}@{address}" for name, address in links.at("raft").items())
        argv = ["true", node.name[1:], node.address, node.ports["raft"].split(":")[1]]
        argv.append(f"--peers={peers}")
        if node.name != "n1":
            argv += ["--join", links["n1"]]
        every = self.variations.settings_for(spec).get("every", "1000")
        files = {"store.json": b'{"every": %s}' % every.encode()}
        return sb.Program(name="store", argv=(*argv, node.data_dir), files=files)

    class Deployment(sb.Deployment):
        def is_leader(self, node):
            return node == "n1"

SYSTEMS = {"store": Store}
"""


def hunt_target(**settings):
    catalog = catalogs.load(settings.get("load", ()), catalogs.builtin())
    return Target((), with_implied_settings(settings, catalog), catalog), catalog


def programs_of(test):
    nodes = {
        name: SimpleNamespace(
            name=name, address=f"{name}:1", ports={"raft": f"{name}:2"}, data_dir="/a b/$c"
        )
        for name in test.spec.nodes
    }
    for name, node in nodes.items():
        program = test.system.program(test.spec, node, Links.direct(nodes, name))
        yield program.argv, program.files


def test_a_file_and_a_plugin_resolve_to_the_same_tests(tmp_path):
    def described(name, text):
        (tmp_path / name).write_text(text)
        load = (str(tmp_path / name),)
        target, catalog = hunt_target(load=load, system="store", client_program=CLIENT)
        yield target.workloads, target.faults, target.sequences
        for seed in range(20):
            test = resolve(target.configuration(ConfigurationChoice(seed)), catalog)
            system, spec = test.system, test.spec
            yield replace(spec, load=()), test.faults, list(programs_of(test))
            yield system.timeouts(spec), vars(system.faults(spec)), capabilities_of(system)
            yield system.server, system.variations

    assert list(described("store.toml", TOML)) == list(described("store.py", PLUGIN))


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("leeder = 'x'", "s.toml:5: unknown key 'leeder'"),
        ("ready = 'true {adress}'", "s.toml:5: unknown placeholder 'adress'"),
        ("leader = 'curl x | jq .leader'", "needs a shell"),
        ("leader = './missing'", "cannot execute './missing' in leader"),
        ("setup = 'true {n2.host}'", "names the node n2"),
        ("faults = ['kil']", "unknown fault 'kil'"),
        ("election-seconds = 0", "invalid value for election-seconds"),
        ("port = 80", "cannot be used with command"),
        ("[settings]\nbatch = [1, 2]", "s.toml:6: the setting has no effect"),
        ("[env]\nleader = 'true'", "leader is inside the table [env]"),
        ("[files]\n'../x' = ''", "invalid file name"),
        ("[options]\nkeyz = 1", "unknown option 'keyz'"),
        ("transfer = 'true'", "expected the table [transfer]"),
        ("[transfer]\ncommand = 'true'", "[transfer] requires leader"),
        (
            "[transfer]\ncommand = 'true'\nleader = 'true'",
            "s.toml:7: leader is inside the table",
        ),
        (
            "[snapshot]\ncommand = 'true'",
            "s.toml:5: the table [snapshot] is missing the key probe",
        ),
        ("[snapshot]\nprob = 'true'", "s.toml:6: unknown key 'prob'"),
        ("[snapshot]\nprobe = ' '", "snapshot.probe: the command is empty"),
        ("[snapshot]\nprobe = 'ls | wc'", "needs a shell"),
        (
            "[snapshot]\ncommand = 'true'\nprobe = './x'",
            "cannot execute './x' in snapshot.probe",
        ),
        (MEMBERSHIP, "is missing the key join"),
        (MEMBERSHIP + "join = '{to.host}'", "s.toml:9: unknown placeholder 'to.host'"),
    ],
)
def test_a_mistake_is_rejected_before_the_run(invoke, one_line, lines, message):
    Path("s.toml").write_text(STAND_IN + lines)
    result = invoke("run", "register", "--load", "s.toml")
    assert message in one_line(result)
    assert result.exit_code == 2


def test_the_generated_file_needs_only_its_programs(invoke):
    assert invoke("new", "system", "mydb", "--toml").exit_code == 0
    for name in ("mydb", "client"):
        Path(name).symlink_to("/bin/true")
    assert invoke("run", "register", "--load", "splitbrain.toml", "--dry-run").exit_code == 0
    assert invoke("new", "system", "other", "--toml").exit_code == 2


def test_a_run_uses_the_commands_of_the_file_and_can_be_repeated(invoke):
    Path("sub").mkdir()
    commands = "setup = 'touch {node}'\nready = 'test -f n1'\nleader = 'echo http://{address}/'"
    Path("sub/s.toml").write_text(STAND_IN + commands, encoding="utf-8-sig")
    flags = ("--concurrency=3", "--time-limit=2", "--json")
    row = json.loads(invoke("run", "register", "--load", "sub/s.toml", *flags).stdout)
    assert row["verdict"] == "valid", row
    assert '"leaders":[[' in Path(row["run"], "history.jsonl").read_text()
    assert invoke("run", row["run"]).exit_code == 0


def test_a_leader_command_with_the_wrong_output_stops_the_run(invoke):
    Path("s.toml").write_text(STAND_IN + "leader = 'echo primary'")
    result = invoke("run", "register", "--load", "s.toml", "-o", "ready-seconds=8")
    assert result.exit_code == 4
    assert "printed 'primary'" in result.output


@pytest.mark.parametrize(
    ("operations", "workloads"),
    [
        ("read write", "register"),
        ("read write delete", "register kv"),
        ("read write cas", "register kv set cas-register"),
        ("txn", "append mini wr"),
        ("send poll commit_offsets list_committed_offsets", "kafka"),
        ("", "register kv set cas-register append mini wr"),
    ],
)
def test_a_hunt_uses_the_workloads_of_the_declared_operations(operations, workloads):
    declaration = json.dumps({"operations": operations.split()})
    client = f"echo '{declaration}'" if operations else "cat"
    target, _ = hunt_target(endpoints="127.0.0.1:1", client_program=client)
    assert list(target.workloads) == workloads.split()


def test_a_hunt_with_only_a_client_program_can_be_planned():
    target, _ = hunt_target(client_program="cat")
    assert "register" in target.workloads


@pytest.mark.parametrize(
    ("mistake", "code", "message"),
    [
        ("correct", 0, "VALID"),
        ("strings", 4, 'reply     {"type": "read_ok", "value": "17"}'),
        ("ignores-mismatch", 4, "a cas of an absent key must fail"),
        ("definite-write", 4, "the write had no effect, but it had one"),
        ("definite-cas", 4, "the cas had no effect, but it had one"),
        ("definite-delete", 4, "the delete had no effect, but it had one"),
    ],
)
@pytest.mark.deep_except("ignores-*", "definite-*")
def test_check_client_names_the_mistake(invoke, monkeypatch, mistake, code, message):
    monkeypatch.setitem(check_client._RUN, "seed", 1)
    Path("s.toml").write_text(STAND_IN)
    result = invoke("check-client", "--load=s.toml", f"--client-program={CLIENT} {mistake}")
    assert message in " ".join(result.output.splitlines())
    assert result.exit_code == code
