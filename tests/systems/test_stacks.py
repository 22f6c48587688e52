"""Stacks of commands. ``tests/databases/test_stacks.py`` has those with real servers."""

import contextlib
import json
from http.client import HTTPConnection
from pathlib import Path

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.campaigns.hunt.drawing.draws import Draws, Hints
from splitbrain.campaigns.hunt.drawing.scope import HuntScope
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.errors import SplitbrainError
from splitbrain.runner.catalog import builtin, make_system
from splitbrain.runner.request import Request
from splitbrain.sweeps.applications.stack import StackApplication
from splitbrain.systems.stack.definition import calls_of
from tests.commands.conftest import network_namespaces  # noqa: F401

APP = "{python} {config}/app.py"
FILES = {"app.py": Path(__file__).with_name("stack_app.py")}
IDLE = sb.Service(command="sleep 600")


class Log:
    """A queue whose elements are never removed, which at-least-once delivery allows."""

    def __init__(self, address, timeout_s):
        self.address, self.timeout_s = address, timeout_s

    def post(self, path, failure):
        connection = HTTPConnection(self.address, timeout=self.timeout_s)
        with sb.outcome(failure), contextlib.closing(connection):
            connection.request("POST", path)
            return [
                line.split("/")[1:] for line in connection.getresponse().read().decode().split()
            ]

    def enqueue(self, queue, element):
        self.post(f"/{queue}/{element}", sb.Undetermined)

    def drain(self, queue):
        return [int(element) for name, element in self.post("/", sb.Definite) if name == queue]

    def dequeue(self, queue):
        for element in self.drain(queue):
            return element
        raise sb.Definite("empty")


class WriteOnlyLog(Log):
    def dequeue(self, queue):
        raise sb.Definite("empty")


def stack(client=Log, level="at-least-once", env={}, **others):  # noqa: B006
    services = {
        "log": sb.Service(command=APP + " store {host} {port} {data}/log", files=FILES),
        "web": sb.Service(command=APP + " front {host} {port} {log}", files=FILES, nodes=3),
    }
    return sb.Stack(services | others, client={"queue": client}, level=level, env=env)


@pytest.fixture
def run(tmp_path):
    defaults = {"on": "local", "time_limit": 4, "rate": 40, "seed": 1, "results_dir": tmp_path}
    return lambda system, **given: sb.run("queue", system=system, **defaults | given)


def started(result, fault):
    return [each for each in result.faults if each.f == f"start-{fault}"]


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ({"command": "x", "after": ["job"]}, "job after job"),
        ({"command": "x", "after": ["lgo"]}, "service 'job'.*'lgo'"),
        ({"command": "x", "after": "log"}, "service 'job': after must be a list"),
        ({"command": "x", "setup": None}, "service 'job': invalid setup"),
        ({"command": "x {lgo}"}, "service 'job': unknown placeholder 'lgo'"),
        ({"command": "x", "setup": "y {log.prot}"}, "service 'job'.*log.port"),
        ({"command": "x {job}"}, "job does not use {port}"),
        ({"command": "x {web.data}"}, "each node of web has its own directory"),
        ({"system": "redis", "setup": "x {job.data}"}, "only a command can share"),
        ({"command": "x && y"}, "service 'job'.*needs a shell"),
        ({"command": "x {port}"}, "could connect to web or job"),
        ({"command": "x", "system": "redis"}, "either a system"),
        ({"system": "postgress"}, "service 'job': unknown system"),
        ({"system": "minitikv"}, "minitikv cannot be a service"),
        ({"system": "redis", "options": {"appendfsync": "often"}}, "service 'job'.*often"),
    ],
)
def test_a_mistake_names_its_service(run, service, message):
    with pytest.raises(SplitbrainError, match=message):
        run(stack(job=sb.Service(**service)))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"nodes": 2}, "Remove --nodes"),
        ({"on": "sim"}, "cannot run on sim"),
        ({"options": {"targets": "job"}}, "has faults=False"),
        ({"options": {"targets": "log:minority"}}, "at least 2 nodes"),
        ({"options": {"targets": "wbe"}}, "web"),
    ],
)
def test_settings_that_do_not_fit_the_stack_are_rejected(run, settings, message):
    with pytest.raises(SplitbrainError, match=message):
        run(stack(job=sb.Service(command="x", faults=False)), nemesis="kill", **settings)


def described(system, workload="queue", **settings):
    """Return the resolved test, without starting it."""
    given = {"workload": workload, "system": system, "on": "local", **settings}
    return Request.from_python(given, DEFAULTS).test(1)


def test_shared_files_need_one_machine_and_no_link():
    shop = stack(job=sb.Service(command="x {log.data}"))
    assert calls_of(shop, "job") == ()
    with pytest.raises(SplitbrainError, match="share no file system"):
        described(shop, on="docker")
    with pytest.raises(SplitbrainError, match="would not lose power with log"):
        described(shop, nemesis="power")


class CacheOptions(sb.Options):
    size: int = sb.option(1, "The number of entries.")


class Cache(sb.SystemUnderTest):
    client, options = Log, CacheOptions

    def program(self, spec, node, links):
        return sb.Program(name="cache", argv=("sleep", "600"))


@pytest.mark.parametrize(
    ("system", "given", "stored"),
    [
        (Cache, "cache.size", "cache.size"),
        (lambda: Cache(), "cache.size", "cache.size"),
        (Cache, "attempts", "attempts"),
        ("redis", "redis.failover-after-s", "failover-after-s"),
    ],
)
def test_a_service_accepts_options_by_their_documented_names(system, given, stored):
    services = {
        "web": sb.Service(command="x {port}"),
        "db": sb.Service(system, options={given: 5}),
    }
    shop = sb.Stack(services, client={"queue": Log}, entry="web")
    spec = sb.TestSpec(workload="queue", system="shop")
    made = make_system(spec, replace(builtin(), systems={**builtin().systems, "shop": shop}))
    assert [each.spec.options for each in made.services(spec)] == [{}, {stored: 5}]


@pytest.mark.parametrize(
    ("options", "message"),
    [({"size": 5}, "did you mean cache.size"), ({"cache.size": "big"}, "cache.size.*integer")],
)
def test_an_invalid_option_of_a_plugins_service_is_rejected(options, message):
    services = {"db": sb.Service(Cache, options=options)}
    with pytest.raises(sb.RequestError, match=f"service 'db'.*{message}"):
        described(sb.Stack(services, client={"queue": Log}))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"options": {"shapes": "bridge"}}, "bridge splits a replicated service"),
        ({"options": {"shapes": "one-way-in", "targets": "log"}}, "target log determines"),
        ({"faults": [(0, 1, "partition", {"shape": "bridge"})]}, "shape has no effect"),
        ({"faults": [(0, 1, "partition", "log", {"shape": "one-way-in"})]}, "target log"),
        ({"faults": [(0, 1, "lost-reply", "web/log", {"share": 0.5})]}, "share has no effect"),
        ({"faults": [(0, 1, "late-request", "log", {"share": 0.5})]}, "share has no effect"),
    ],
)
def test_a_setting_that_cannot_apply_between_services_is_rejected(settings, message):
    nemesis = {} if "faults" in settings else {"nemesis": "partition"}
    with pytest.raises(sb.RequestError, match=message):
        described(stack(), **settings, **nemesis)


@pytest.mark.parametrize(
    "settings",
    [
        {"nemesis": "partition", "options": {"shapes": "one-way-in,random-halves"}},
        {"nemesis": "partition", "options": {"shapes": "one-way-in", "targets": "log,one"}},
        {"faults": [(0, 1, "lost-reply", "web-1", {"share": 0.5})]},
        {"faults": [(0, 1, "lost-reply", {"share": 0.5})]},
    ],
)
def test_a_setting_that_applies_to_some_faults_is_accepted(settings):
    described(stack(), **settings)


def test_a_hunt_draws_only_shapes_that_apply_between_services():
    catalog = replace(builtin(), systems={"shop": stack()})
    scope = HuntScope(
        ["queue"], {"on": "local", "system": "shop", "nemesis": "partition"}, catalog
    )
    shapes = [Draws(scope).draw(seed, Hints()).options.get("shapes") for seed in range(20)]
    assert set(shapes) == {None, "one-way-in,one-way-out"}


def test_a_queues_level_requires_a_client_for_queues():
    services = {"web": sb.Service(command="x {port}")}
    with pytest.raises(sb.RequestError, match="applies only to queues"):
        described(sb.Stack(services, client=Log, level="at-least-once"), "register")


def test_a_sweep_accepts_a_stack_whose_level_is_for_queues():
    services = {"web": sb.Service(command="x {port}")}
    shop = sb.Stack(services, client={"queue": Log}, level="at-least-once")
    assert StackApplication(shop, builtin()).services == {"web": ("web-1",)}


def test_after_must_name_services():
    with pytest.raises(sb.RequestError, match="after must be a list of services"):
        described(stack(job=sb.Service(command="x", after=True)))


@pytest.mark.processes
@pytest.mark.parametrize(
    ("ending", "message"), [("exit 3", "'job' exited with status 3"), ("wait", "'job' has not")]
)
def test_a_failed_setup_leaves_nothing_running(run, tmp_path, ending, message):
    record = f"echo $$ >>{tmp_path}/pids; exec sleep 600"
    setup = f"sh -c '{record}' >/dev/null 2>&1 & sleep 0.2; {ending}"
    job = sb.Service(command=["sh", "-c", record], setup=["sh", "-c", setup])
    with pytest.raises(SplitbrainError, match=message):
        run(stack(job=job), options={"ready-seconds": 4})
    pids = (tmp_path / "pids").read_text().split()
    assert len(pids) == 2
    for pid in pids:
        with contextlib.suppress(FileNotFoundError):
            assert not Path(f"/proc/{pid}/cmdline").read_bytes()


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(
    "on",
    [
        "local",
        "netns",
        pytest.param("docker", marks=pytest.mark.docker),
    ],
)
def test_random_faults_reach_each_service_within_its_fault_model(run, on, request):
    if on == "netns":
        request.getfixturevalue("network_namespaces")
    system = stack(
        cache=sb.Service(command="sleep 600", faults=["pause"]),
        bank=sb.Service(command="sleep 600", faults=False),
    )
    result = run(
        system,
        on=on,
        nemesis="kill,pause,partition",
        nemesis_interval=0.6,
        time_limit=12 if on == "local" else 25,
        options={"quiet": 0.4, "unproven-share": 1},
    )
    assert result.valid, result
    reached = result.result.checkers["earned"].stats["services"]
    assert {"kill", "partition"} <= set(reached["web"]) & set(reached["log"])
    assert (reached["cache"], reached["bank"]) == (["pause"], [])
    assert "bank: protected" in str(result)


@pytest.mark.processes
def test_a_minority_is_counted_within_a_service(run):
    options = {"targets": "minority"}
    result = run(stack(job=IDLE), nemesis="pause", nemesis_interval=0.3, options=options)
    assert {each.targets for each in started(result, "pause")} <= {
        ("web-1",),
        ("web-2",),
        ("web-3",),
    }
    assert result.valid, result


@pytest.mark.deep_except("True-*", "False-lost-reply")
@pytest.mark.processes
@pytest.mark.parametrize("fault", ["lost-reply", "late-request"])
@pytest.mark.parametrize("retries", [False, True])
def test_a_fault_between_services_reveals_a_blind_retry(run, tmp_path, fault, retries):
    line = {"time_ns": 0, "f": f"start-{fault}", "targets": ["web/log"]}
    (tmp_path / "faults.jsonl").write_text(json.dumps(line))
    system = stack(WriteOnlyLog, "exactly-once", env={"RETRY": "1"} if retries else {})
    result = run(system, faults=tmp_path / "faults.jsonl", time_limit=2)
    assert result.kinds == ({"duplicate-element"} if retries else set()), result
    assert "share" not in started(result, fault)[0].parameters
    assert result.result.checkers["earned"].stats["services"] == {
        "log": [fault],
        "web": [fault],
    }


@pytest.mark.deep
@pytest.mark.processes
def test_a_sequence_names_services_and_a_supervised_command_may_exit(run):
    @sb.sequence(needs=("kill", "partition", "delay"))
    async def outage(play):
        await play.writes(3)
        await play.heal(await play.inject("partition", "web/log"))
        await play.heal(await play.inject("delay", "web"))
        await play.crash("log")
        await play.restart("log")
        await play.writes(3)

    system = stack(
        job=sb.Service(command="sh -c 'mkdir {data}/once || exec sleep 600'", restart=True)
    )
    result = run(system, sequences=outage, time_limit=60, options={"sequence-rounds": 1})
    assert result.valid, result
    assert [each.targets for each in started(result, "kill")] == [("log-1",)]
    assert len(started(result, "partition")[0].parameters["cut"]) == 6


@pytest.mark.processes
def test_a_delay_proves_the_network_fault_on_a_worker_without_a_port(run):
    script = (
        "import sys, time, urllib.request as r; r.urlopen(sys.argv[1], b''); time.sleep(600)"
    )
    job = sb.Service(
        command=["{python}", "-c", script, "{log}"], after=["log"], env={"no_proxy": "*"}
    )
    result = run(
        stack(job=job), nemesis="network", nemesis_interval=2, options={"targets": "job"}
    )
    assert result.valid, result


@pytest.mark.processes
def test_a_supervised_command_that_never_stays_up_is_not_valid(run):
    system = stack(job=sb.Service(command="{python} -c 'import missing'", restart=True))
    result = run(system, time_limit=1, options={"recovery-seconds": 3})
    assert result.unknown
    assert "job-1 keeps exiting" in str(result)


@pytest.mark.processes
def test_a_schedule_needs_an_effect_and_respects_protected_services(run, tmp_path):
    file, system = (
        tmp_path / "faults.jsonl",
        stack(job=sb.Service(command="sleep 600", env={"URL": "{log}"})),
    )
    file.write_text(json.dumps({"time_ns": 0, "f": "start-partition", "targets": ["job/log"]}))
    result = run(system, faults=file, time_limit=1)
    assert result.unknown
    assert "never connected" in str(result)
    trigger = {"at": "log(x)", "node": "job-1"}
    file.write_text(json.dumps({"time_ns": 0, "f": "start-kill", "parameters": trigger}))
    with pytest.raises(sb.RequestError, match="faults=False"):
        run(stack(job=sb.Service(command="x", faults=False)), faults=file)
