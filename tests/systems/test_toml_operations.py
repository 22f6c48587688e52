"""The routine operations of a system file: their faults, their commands, and their output."""

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.contracts.capabilities import routines_of
from splitbrain.contracts.deployment import new_deployment
from splitbrain.contracts.spec import TestSpec as Spec
from splitbrain.contracts.testbed import Links
from splitbrain.errors import Undetermined
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.system_choice import with_implied_settings
from splitbrain.systems.toml.description import system_class

TEXT = "a b; $(touch injected) '{node}"
BASE = f"""
command = "true {{role}} {{text}}"
bootstrap = "--bootstrap"
client = "cat"
leader = "echo n1"
ports = ["raft"]
[settings]
text = [{json.dumps(TEXT)}]
[env]
snapshot = "a variable with the name of a table"
"""
TABLES = """
[transfer]
command = "./ctl {address} {to.address} {text}"
[snapshot]
command = "./ctl {node}"
probe = "cat output"
[membership]
list = "cat output"
remove = "./ctl {via.address} {raft.address}"
add = "./ctl {via.number} {node}"
join = "--join {via.address}"
"""


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("ctl").write_text(
        '#!/bin/sh\nprintf "%s\\n" "$@" > arguments; seq 999; echo no >&2; exit 1'
    )
    Path("ctl").chmod(0o755)


def deployment_of(text):
    """Return a deployment whose clients use proxies, and whose node n2 is down."""
    Path("s.toml").write_text(text)
    system = system_class(Path("s.toml"))()
    nodes = {
        name: SimpleNamespace(
            name=name,
            address=f"127.0.0.1:1{name[1]}",
            ports={"raft": f"127.0.0.1:2{name[1]}"},
            state=lambda name=name: SimpleNamespace(
                status="killed" if name == "n2" else "running"
            ),
        )
        for name in ("n1", "n2", "n3")
    }
    testbed = SimpleNamespace(
        nodes=nodes, node=nodes.get, client_address=lambda name, port: f"proxy-{name}:1"
    )
    spec = Spec(workload="register", substrate="local", nodes=tuple(nodes))
    return new_deployment(system.Deployment, system=system, spec=spec, testbed=testbed)


def test_a_hunt_gains_the_faults_of_the_tables_and_their_sequences():
    def planned(name, text):
        Path(name).write_text(text)
        catalog = catalogs.load((name,), catalogs.builtin())
        settings = with_implied_settings({"load": (name,), "on": "local"}, catalog)
        target = Target(("register",), settings, catalog)
        return set(target.faults), set(target.sequences)

    old_faults, old_sequences = planned("old.toml", BASE)
    faults, sequences = planned("new.toml", BASE + TABLES)
    assert faults - old_faults == {"transfer", "snapshot", "change-members"}
    assert sequences > old_sequences


@pytest.mark.parametrize(
    ("method", "nodes", "arguments"),
    [
        ("transfer_leader", ("n1", "n3"), ["proxy-n1:1", "127.0.0.1:13", TEXT]),
        ("snapshot", ("n2",), ["n2"]),
        ("remove_node", ("n1", "n3"), ["proxy-n3:1", "127.0.0.1:21"]),
        ("add_node", ("n1", "n3"), ["3", "n1"]),
    ],
)
def test_a_command_gets_its_arguments_and_its_failure_is_not_definite(method, nodes, arguments):
    call = getattr(deployment_of(BASE + TABLES), method)
    with pytest.raises(Undetermined, match="exited with 1, and printed 'no 1 2"):
        asyncio.run(call(*nodes))
    assert Path("arguments").read_text().splitlines() == arguments


def test_a_new_member_joins_a_running_one_instead_of_bootstrapping():
    deployment = deployment_of(BASE + TABLES + "start-first = true")
    nodes = deployment.testbed.nodes
    program = deployment.joining_program(nodes["n1"], Links.direct(nodes, "n1"))
    assert program.argv == ("true", "--join", "127.0.0.1:13", TEXT)
    assert routines_of(deployment.system)["add_node"].start_first


@pytest.mark.parametrize(
    ("method", "output", "expected"),
    [
        ("members", '"n1", 2\nhttp://127.0.0.1:23/\n', ["n1", "n2", "n3"]),
        ("members", "n1 n2 8e9e05c5", None),
        ("members", "127.0.0.1", None),
        ("members", "\n", None),
        ("_snapshot_probe", "1.5e+06\n", 1_500_000),
        ("_snapshot_probe", "inf", None),
        ("_snapshot_probe", "", None),
    ],
)
def test_output_is_understood_or_rejected(method, output, expected):
    Path("output").write_text(output)
    call = getattr(deployment_of(BASE + TABLES), method)
    if expected is None:
        with pytest.raises(Undetermined, match="It must print"):
            asyncio.run(call("n1"))
    else:
        assert asyncio.run(call("n1")) == expected
