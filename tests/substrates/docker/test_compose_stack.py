"""An ordinary Compose project as a stack."""

import json
import os
import shutil
import subprocess

import pytest

import splitbrain as sb
from splitbrain.errors import HostError
from splitbrain.substrates.docker import image
from tests.systems.test_stacks import FILES, Log

pytestmark = [
    pytest.mark.docker,
    pytest.mark.processes,
    pytest.mark.deep,
    pytest.mark.skipif(not shutil.which("docker-compose"), reason="docker-compose is missing"),
]
APP = ["python3", "-c", FILES["app.py"].read_text()]
SERVICES = {
    "web": {
        "entrypoint": [*APP, "front", "", "80", "http://log:81"],
        "expose": [80],
        "networks": ["edge", "data", "backup"],
    },
    "log": {
        "entrypoint": [*APP, "store", "", "81", "/log"],
        "expose": [81, 82],
        "networks": ["data", "backup"],
        "healthcheck": {"test": "test -e /healthy", "interval": "0.2s", "retries": 1},
    },
    "worker": {"entrypoint": "sleep 900", "networks": ["edge"]},
    "migrate": {"entrypoint": "true", "networks": ["data"]},
    "broken": {"entrypoint": "false", "networks": ["data"]},
}


@pytest.fixture(scope="module")
def compose(client, tmp_path_factory):
    common = {"image": image.ensure_image(client).tag, "user": "root"}
    services = {name: common | service for name, service in SERVICES.items()}
    networks = {"edge": {}, "data": {"internal": True}, "backup": {}}
    file = tmp_path_factory.mktemp("project") / "compose.json"
    file.write_text(json.dumps({"services": services, "networks": networks}))

    def call(*arguments):
        command = ["docker-compose", "-p", f"stack{os.getpid()}", "-f", file, *arguments]
        subprocess.run(command, check=True)

    try:
        call("up", "-d", "--scale", "web=2")
        yield call
    finally:
        call("down", "-t", "0")


@pytest.fixture
def run(compose, tmp_path):
    compose("exec", "-T", "log", "touch", "/healthy")

    def call(entry="web", ignore=("broken",), **settings):
        system = sb.Stack.from_compose(
            entry=entry, client={"queue": Log}, level="at-least-once", ignore=ignore
        )
        where = {"on": "docker", "compose": f"stack{os.getpid()}", "results_dir": tmp_path}
        return sb.run("queue", system=system, rate=30, seed=1, **where, **settings)

    return call


def test_faults_reach_every_running_service(run):
    result = run(nemesis="kill,partition", nemesis_interval=1.5, time_limit=40)
    assert result.valid, result
    reached = result.result.checkers["earned"].stats["services"]
    assert reached == {name: ["kill", "partition"] for name in ("log", "web", "worker")}


def test_a_partition_covers_all_shared_networks(run, client):
    @sb.sequence(needs="partition")
    async def cut(play):
        log, web = (
            client.containers.get(f"stack{os.getpid()}_{it}_1") for it in ("log", "web")
        )
        ips = [each["IPAddress"] for each in log.attrs["NetworkSettings"]["Networks"].values()]
        code = "import socket, sys; socket.create_connection((sys.argv[1], 81), 1)"
        statuses.extend(web.exec_run(["python3", "-c", code, ip]).exit_code for ip in ips)
        await play.inject("partition", "web/log")
        statuses.extend(web.exec_run(["python3", "-c", code, ip]).exit_code for ip in ips)

    statuses = []
    run(sequences=cut, options={"sequence-rounds": 1})
    assert statuses == [0, 0, 1, 1]


def test_a_project_that_is_not_ready_names_the_service(run, compose):
    with pytest.raises(HostError, match="broken is not running"):
        run(ignore=())
    with pytest.raises(sb.RequestError, match=r"port of log.*81, 82"):
        run(entry="log")
    compose("exec", "-T", "log", "sh", "-c", "rm /healthy; sleep 3")
    with pytest.raises(sb.CannotError, match="health check of log"):
        run(options={"ready-seconds": 2})


def test_a_job_that_finishes_during_the_test_is_not_repeated(run, client):
    labels = {"project": f"stack{os.getpid()}", "service": "job", "container-number": "1"}
    job = client.containers.run(
        image.ensure_image(client).tag,
        entrypoint=["sh", "-c", "trap 'exit 0' TERM; echo started; sleep 900 & wait"],
        labels={f"com.docker.compose.{name}": value for name, value in labels.items()},
        network=f"stack{os.getpid()}_edge",
        detach=True,
    )

    @sb.sequence(needs="pause")
    async def finish(play):
        job.exec_run(["sh", "-c", "kill 1"])
        await play.sleep(2)

    try:
        assert (
            "list it in ignore" in run(sequences=finish, options={"sequence-rounds": 1}).cause
        )
        assert job.logs().split() == [b"started"]
    finally:
        job.remove(force=True)
