"""splitbrain on imitations of macOS and Windows. See imitation/sitecustomize.py."""

from __future__ import annotations

import gzip
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import click
import pytest

from splitbrain import stand_in
from splitbrain.cli import main
from splitbrain.commands.help import Command

MACOS, WINDOWS, LINUX = "darwin", "win32", None
IMITATION = Path(__file__).parent / "imitation"
EXAMPLE = Path(__file__).parents[2] / "examples/replicated_register/replicated_register.py"
LOST_WRITE = (
    "run register --on sim --nemesis partition --bug ack-on-append --nodes 3 --time-limit 4 "
    "--nemesis-interval 1 --seed 2"
)

EVERYWHERE = {
    "check": "{run}",
    "report": "{run} --output report.html",
    "compare": "{run} {run} --html comparison.html",
    "trends": "register --results-dir {run}/../..",
    "export": "{run} --format edn --output history.edn",
    "list": "options",
    "doctor": "--details",
    "completion": "bash",
}
ALSO_ON_MACOS = {
    "run": "register --on sim --nemesis kill --nodes 3 --time-limit 4 --nemesis-interval 1 --seed 1",
    "demo": "--on sim",
    "drill": "{files}/drill.toml",
    "hunt": "register --bug ack-on-append --first --no-shrink --seed 1",
    "experiment": "{files}/experiment.toml",
    "known": "a-finding",
    "mark": "{run} failover",
    "serve": "--port 0 --results-dir {run}/../..",
    "replay": "{run}",
    "shrink": "{run} --minutes 0.02",
    "verify": "{run} --runs 1",
    "new system": "mystore --endpoints",
    "prune": "--keep-runs 1 --dry-run --results-dir {run}/../..",
    "edge": "--pd 127.0.0.1:1 --dir edge --port 0",
    "operator": "--image minitikv",
    "selftest": "ack-on-append --no-shrink --seed 1",
}
ONLY_ON_LINUX = {
    "sweep": "--load shop.py --act true --check true",
    "pytest": "test_shop.py",
    "image build": "",
    "check-client": "--load splitbrain.toml",
    "heal": "",
    "up": "--stores 3",
}
ARGUMENTS = EVERYWHERE | ALSO_ON_MACOS | ONLY_ON_LINUX
SUPPORTED = {MACOS: EVERYWHERE | ALSO_ON_MACOS, WINDOWS: EVERYWHERE}
SERVERS = ("serve", "edge")
URL = re.compile(r"http://127\.0\.0\.1:\d+")

DRILL = """
[[scenario]]
name = "quiet"
workload = "register"
on = "sim"
nodes = 3
rate = 30
time-limit = 2
seeds = [1, 2]
"""
EXPERIMENT = """
question = "Do retries matter without faults?"
measure = "failed"
workload = "register"
on = "sim"
nodes = 3
rate = 30
time-limit = 2
seeds = "1..2"
arm = [{ name = "none", options = { retry = "none" } }, { name = "default" }]
"""

both_platforms = pytest.mark.parametrize("platform", [MACOS, WINDOWS])


def start(platform: str | None, directory: Path, *arguments: object) -> subprocess.Popen[str]:
    environment = {**os.environ, "XDG_STATE_HOME": str(directory / "state")}
    if platform is not LINUX:
        environment |= {
            "IMITATED_PLATFORM": platform,
            "PYTHONPATH": str(IMITATION),
            "PYTHONWARNDEFAULTENCODING": "1" if platform == WINDOWS else "",
        }
    return subprocess.Popen(
        [sys.executable, *map(str, arguments)],
        cwd=directory,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
    )


def python(platform: str | None, directory: Path, *arguments: object) -> tuple[int, str]:
    with start(platform, directory, *arguments) as process:
        output, _ = process.communicate()
    return process.returncode, output


def splitbrain(platform: str | None, directory: Path, line: str) -> tuple[int, str]:
    return python(platform, directory, "-m", "splitbrain", *line.split())


def assert_rejected(platform: str, directory: Path, line: str) -> None:
    code, output = splitbrain(platform, directory, line)
    remedy = "WSL 2 or a Linux VM" if platform == WINDOWS else "a Linux VM"
    assert re.fullmatch(
        rf"splitbrain: [^.\n]+ not supported on [^.\n]+ in {remedy}[^.\n]*\n", output
    )
    assert code == 4
    assert not list(directory.iterdir())


def commands(command: click.Command = main, name: str = "") -> dict[str, click.Command]:
    if not isinstance(command, click.Group):
        return {name: command}
    found = {}
    for subname, subcommand in command.commands.items():
        found |= commands(subcommand, f"{name} {subname}".lstrip())
    return found


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """An invalid run that was recorded on Linux, and the other inputs of the commands."""
    directory = tmp_path_factory.mktemp("inputs")
    code, output = splitbrain(LINUX, directory, LOST_WRITE)
    assert code == 1, output
    (directory / "drill.toml").write_text(DRILL)
    (directory / "experiment.toml").write_text(EXPERIMENT)
    return {"files": directory, "run": (directory / "store/latest").resolve()}


def test_every_command_declares_its_platforms_and_is_tested_here():
    assert commands().keys() == ARGUMENTS.keys()
    for name, command in commands().items():
        assert isinstance(command, Command)
        assert ("macOS" in command.platforms) == (name in SUPPORTED[MACOS])
        assert ("Windows" in command.platforms) == (name in SUPPORTED[WINDOWS])


@pytest.mark.parametrize(
    ("platform", "name"),
    [
        (platform, name)
        for platform, names in SUPPORTED.items()
        for name in ARGUMENTS
        if name not in names
    ],
)
def test_unsupported_command_stops_with_one_sentence(platform, name, tmp_path):
    arguments = ARGUMENTS[name].format(run="store/latest", files=".")
    assert_rejected(platform, tmp_path, f"{name} {arguments}")


@pytest.mark.deep_except("local")
@pytest.mark.parametrize(
    "line",
    [
        "run register --nemesis all",
        "run register --on docker --compose shop",
        f"run register --on sim --load {EXAMPLE} --system replicated-register",
        "hunt --system etcd",
        "demo",
    ],
    ids=["local", "docker", "python", "hunt", "demo"],
)
def test_macos_rejects_tests_that_need_linux(line, tmp_path):
    assert_rejected(MACOS, tmp_path, line)


@pytest.mark.deep_except(
    "win32-check", "win32-report", "win32-doctor", "darwin-check", "darwin-run", "darwin-hunt"
)
@pytest.mark.parametrize(
    ("platform", "name"),
    [
        *((WINDOWS, name) for name in SUPPORTED[WINDOWS]),
        *((MACOS, name) for name in SUPPORTED[MACOS]),
    ],
)
def test_supported_command_works(platform, name, files, tmp_path):
    line = f"{name} {ARGUMENTS[name].format(**files)}"
    if name in SERVERS:
        with start(platform, tmp_path, "-m", "splitbrain", *line.split()) as server:
            try:
                address = next(filter(None, map(URL.search, server.stdout)))[0]
                if name == "serve":
                    with build_opener(ProxyHandler({})).open(address) as page:
                        assert b"register" in page.read()
            finally:
                server.send_signal(signal.SIGINT)
            assert "unexpected" not in server.stdout.read()
        return
    code, output = splitbrain(platform, tmp_path, line)
    # The stored run is invalid and has ended, and the hunt finds its bug.
    assert code == {"check": 1, "hunt": 1, "known": 2, "mark": 2, "verify": 1}.get(name, 0), (
        output
    )


@both_platforms
def test_doctor_lists_what_works(platform, tmp_path):
    code, output = splitbrain(platform, tmp_path, "doctor")
    assert code == 0, output
    section = " ".join(output.partition("Commands")[2].split())
    available = re.match("available (.*?) unavailable", section)[1]
    assert set(available.split(", ")) == SUPPORTED[platform].keys()
    assert ("available      --on sim, --endpoints\n" in output) == (platform == MACOS)
    assert "a Linux VM" in " ".join(output.split())


def test_simulation_on_macos_has_the_same_history(files, tmp_path):
    code, output = splitbrain(MACOS, tmp_path, LOST_WRITE)
    assert code == 1, output
    history = (tmp_path / "store/latest/history.jsonl").read_bytes()
    assert history == (files["run"] / "history.jsonl").read_bytes()


CHECK_IN_ALL_WAYS = """
import splitbrain.runner.checking.check, splitbrain.__main__
splitbrain.runner.checking.check._ALONE_S = -1.0  # use worker processes at once
splitbrain.runner.checking.ways.SMALL_BYTES = 1000
splitbrain.runner.checking.ways.estimated_bytes = lambda *_: 1 << 60  # check in parts
splitbrain.__main__.main()
"""


def test_verdicts_are_the_same_as_on_linux(files, tmp_path):
    events = [("invoke", "write", "é"), ("ok", "write", "é"), ("invoke", "read", None)]
    lines = [
        json.dumps({"process": 0, "type": kind, "f": f, "value": value}, ensure_ascii=False)
        for kind, f, value in [*events, ("ok", "read", "日本")]
    ]
    (tmp_path / "short.jsonl.gz").write_bytes(gzip.compress("\r\n".join(lines).encode()))
    paths = ("short.jsonl.gz", files["run"], "short.jsonl.gz", files["run"] / "history.jsonl")
    arguments = ("-c", CHECK_IN_ALL_WAYS, "check", "--model", "cas-register", *paths)
    code, output = expected = python(LINUX, tmp_path, *arguments)
    assert code == 1, output
    assert "日本" in output
    assert python(MACOS, tmp_path, *arguments) == expected
    assert python(WINDOWS, tmp_path, *arguments) == expected


EXCEED_BUDGETS = """
from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.env.memory import resident_bytes
from splitbrain.runner.checking.evaluation import enforced

whole = resident_bytes() / 2**20 + 30

def outcome(budget, megabytes):
    ballast = b"x" * (megabytes << 20)
    try:
        with enforced(budget):
            while True:
                pass
    except BudgetExhausted as error:
        return error

print(outcome(Budget(seconds=60, megabytes=30), 50))
print(outcome(Budget(seconds=0.2, megabytes=30), 10))
print(outcome(Budget(seconds=0.2, megabytes=whole, whole=True), 0))
"""


@both_platforms
def test_budgets_stop_a_checker_and_ignore_freed_memory(platform, tmp_path):
    assert python(platform, tmp_path, "-c", EXCEED_BUDGETS) == (0, "memory\ntime\ntime\n")


@pytest.mark.deep
@pytest.mark.processes
def test_existing_server_is_hunted_from_macos(tmp_path):
    assert splitbrain(LINUX, tmp_path, "new system mydb --sql --endpoints")[0] == 0
    with stand_in.running(tmp_path) as address:
        code, output = splitbrain(
            MACOS,
            tmp_path,
            f"hunt register --load mydb.py --system mydb --endpoints {address} --nemesis none "
            "--time-limit 2 --minutes 0.2 --seed 1",
        )
    assert code in (0, 3), output  # on a slow machine, no run may finish in time


@pytest.mark.deep
@pytest.mark.processes
def test_existing_server_is_tested_from_macos_with_client_faults(tmp_path):
    assert splitbrain(LINUX, tmp_path, "new system mydb --sql --endpoints")[0] == 0
    with stand_in.running(tmp_path) as address:
        code, output = splitbrain(
            MACOS,
            tmp_path,
            f"run register --load mydb.py --system mydb --endpoints {address} --rate 30 "
            "--nemesis lost-reply --nemesis-interval 1 --time-limit 4 --seed 1",
        )
    assert code == 0, output
    assert "start-lost-reply" in (tmp_path / "store/latest/history.jsonl").read_text()


USER_TESTS = """
import pytest
import splitbrain as sb

def test_check():
    events = [sb.Op(process=0, type=kind, f="read", value=7) for kind in ("invoke", "ok")]
    assert sb.check(events, model="register").verdict == "invalid"

def test_every_public_name_can_be_imported():
    for name in sb.__all__:
        getattr(sb, name)

def test_run_raises():
    with pytest.raises(sb.Unsupported, match="a Linux VM"):
        sb.run("register", on="local")

@pytest.mark.splitbrain("register", time_limit=2, seed=1)
def test_simulation(splitbrain):
    assert splitbrain.valid

@pytest.mark.splitbrain("register", on="netns")
def test_nodes(splitbrain):
    pass

@pytest.mark.sweep(compose="compose.yaml")
def test_sweep(sweep):
    pass
"""


@pytest.mark.parametrize(
    ("platform", "summary"), [(MACOS, "4 passed, 2 skipped"), (WINDOWS, "3 passed, 3 skipped")]
)
def test_python_api_and_pytest_plugin(platform, summary, tmp_path):
    (tmp_path / "test_user.py").write_text(USER_TESTS)
    code, output = python(platform, tmp_path, "-m", "pytest", "-rs", "test_user.py")
    assert code == 0, output
    assert summary in output
    reasons = [line for line in output.splitlines() if line.startswith("SKIPPED")]
    assert all("a Linux VM" in reason for reason in reasons)
    assert (tmp_path / "store").exists() == (platform == MACOS)
