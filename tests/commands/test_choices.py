"""What ``run`` and ``hunt`` choose or suggest when ``--on`` or ``--system`` is missing."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

import splitbrain
from splitbrain.runner.catalog import builtin, load
from splitbrain.runner.request import ARGUMENTS, Request
from splitbrain.runner.system_choice import with_endpoint_system
from splitbrain.substrates import netns, user_namespace

Invoke = Callable[..., Result]

PLUGIN = """
import splitbrain as sb

class Client:
    get = put = delete = cas = None

class Store(sb.SystemUnderTest):
    client = Client
    server = sb.Server(same_addresses=True)

    def program(self, spec, node, links):
        return sb.Program(name="store", argv=("true",))

class Cache(sb.SystemUnderTest):
    client = Client
    driver = sb.Driver(schemes=("redis",))

@sb.sequence(needs=["partition"])
async def cut(play):
    pass

SYSTEMS = {"store": Store, "cache": Cache}
FAULT_SEQUENCES = {"cut": cut}
"""
DRY_RUN = ("run", "register", "--load", "mine.py", "--dry-run", "--json")


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write a plugin and a schedule, and make netns available to dry runs on any machine."""
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(PLUGIN)
    Path("cut.jsonl").write_text('{"time_ns": 0, "f": "start-partition"}')
    monkeypatch.setattr(netns, "_missing_programs", lambda: "")
    monkeypatch.setattr(netns, "_missing", lambda **_: {})
    monkeypatch.setattr(user_namespace, "is_needed", lambda: False)


@pytest.mark.parametrize(
    ("arguments", "substrate"),
    [
        ("--system store --nemesis kill,partition", "netns"),
        ("--system store --sequence cut", "netns"),
        ("--system store --faults cut.jsonl", "netns"),
        ("--system store --faults cut.jsonl --skip-unsupported", "local"),
        ("--system store --nemesis all", "local"),
        ("--nemesis partition", "local"),
        ("--nemesis loss", "netns"),
        ("--nemesis loss --topology 3dc", "sim"),
    ],
)
def test_run_leaves_local_only_if_it_must(
    arguments: str, substrate: str, invoke: Invoke
) -> None:
    result = invoke(*DRY_RUN, *arguments.split())
    assert result.exit_code == 0, result.stderr
    output = json.loads(result.stdout)
    assert output.get("spec", output).get("substrate", "local") == substrate
    assert (f"using --on {substrate}" in result.stderr) == (substrate != "local")


@pytest.mark.parametrize(
    "arguments",
    [
        "--nemesis loss --on local",
        "--nemesis loss -o clients=cut",
        "--system store --nemesis stale-messages",
    ],
)
def test_run_keeps_a_selected_substrate_and_simulates_no_program(
    arguments: str, invoke: Invoke
) -> None:
    result = invoke(*DRY_RUN, *arguments.split())
    assert result.exit_code == 4
    assert "is not supported on local" in result.stderr


def test_the_error_states_why_netns_is_unavailable(
    invoke: Invoke, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(netns, "_missing_programs", lambda: "install iproute2")
    result = invoke(*DRY_RUN, "--system", "store", "--nemesis", "partition")
    assert result.exit_code == 4
    assert "(netns was also tried: install iproute2)" in result.stderr


def test_python_chooses_a_substrate_and_keeps_the_rows_of_an_iterator() -> None:
    parameters = {"stale": 0.1, "stale_ms": 100}
    rows = iter([{"time_ns": 0, "f": "start-stale-messages", "parameters": parameters}])
    result = splitbrain.run("register", faults=rows, nodes=3, rate=10, time_limit=1, seed=1)
    assert [fault.f for fault in result.spec.schedule] == ["start-stale-messages"]
    assert "--on sim" in result.repeat_command


@pytest.mark.parametrize(
    ("scheme", "system"),
    [
        ("postgresql", "postgres"),
        ("mysql", "mysql"),
        ("mariadb", "mariadb"),
        ("mongodb+srv", "mongodb"),
        ("rediss", "redis"),
        ("amqp", "rabbitmq"),
    ],
)
def test_a_scheme_selects_its_system_unless_one_is_given(scheme: str, system: str) -> None:
    settings = {"endpoints": f"{scheme}://db.invalid"}
    assert with_endpoint_system(settings, builtin())["system"] == system
    for given in (settings | {"system": "minitikv"}, settings | {"client_program": "client"}):
        assert with_endpoint_system(given, builtin()) == given


def test_the_scheme_of_a_plugin_takes_priority() -> None:
    catalog = load(["mine.py"], builtin())
    assert (
        with_endpoint_system({"endpoints": "redis://db.invalid"}, catalog)["system"] == "cache"
    )


@pytest.mark.parametrize("command", ["run", "hunt"])
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("etcd", "did you mean --system etcd?"),
        ("partition", "did you mean --nemesis partition?"),
        ("register --system docker", "did you mean --on docker?"),
        ("register --on local --nemesis deposed-leader", "mean --sequence deposed-leader?"),
        (
            "register --endpoints http://me:secret@db.invalid",
            "add --system etcd or --system s3\n",
        ),
        ("register --endpoints redis://me:secret@db.invalid", "contains a password"),
        ("register --endpoints me:secret://@db.invalid", "use --system with one of"),
    ],
)
def test_the_error_names_the_missing_flag(
    command: str, arguments: str, message: str, invoke: Invoke
) -> None:
    result = invoke(command, *arguments.split())
    assert result.exit_code == 2
    assert message in result.stderr
    assert "secret" not in result.output


def test_a_list_of_endpoints_selects_the_system_in_python():
    urls = ["redis://127.0.0.1:1", "redis://127.0.0.1:2"]
    given = {"workload": "register", "on": "local", "endpoints": urls}
    spec = Request.from_python(given, ARGUMENTS).spec
    assert (spec.system, spec.options["endpoints"]) == ("redis", ",".join(urls))
