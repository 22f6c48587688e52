"""The tutorial's code matches the example, and its commands give the documented output."""

from __future__ import annotations

import ast
import contextlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.contracts.fault import Fault
from splitbrain.errors import SplitbrainError
from splitbrain.results.runs import StoredRun, read_run
from splitbrain.substrates.docker import image
from splitbrain.substrates.docker.substrate import DockerSubstrate
from tests.preloaded import run_module

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples" / "own_service"
PAGE = (ROOT / "docs" / "getting-started" / "own-service.md").read_text()
GUIDE = (ROOT / "docs" / "guides" / "where-nodes-run.md").read_text()
(COMPOSE_COMMAND,) = re.findall(r"^splitbrain (.*--compose.*)$", GUIDE, flags=re.MULTILINE)
VALID, INVALID = re.findall(r"```console\n\$ splitbrain (.*?)\n(.*?)```", PAGE, flags=re.DOTALL)
STALE_READ = r"INVALID: (stale read|lost write) on key \d+\n(.*\n)*.* s +process \d+ .*read"
FIGURES = re.compile(r"\d[\dT,.]*")
SATURATION_NOTE = re.compile(r"  warning +splitbrain's own process lagged.*\n")
FAULT_LINES = re.compile(r"^ *\d+ indeterminate .*\n|, with \d[^(]*", re.MULTILINE)


def execute(directory: Path, command: str) -> subprocess.CompletedProcess[str]:
    """Run a documented command in a directory that has the examples."""
    if not (directory / "examples").exists():
        (directory / "examples").symlink_to(ROOT / "examples")
    env = {**os.environ, "XDG_STATE_HOME": str(directory / "state")}
    done = run_module("splitbrain", *shlex.split(command), cwd=directory, env=env)
    assert "Traceback" not in done.stderr, done.stderr
    return done


def run(directory: Path, command: str) -> tuple[int, str, StoredRun]:
    """Run a documented command, and return its exit code, its output and the saved run."""
    done = execute(directory, command)
    return done.returncode, done.stdout, read_run((directory / "store" / "latest").resolve())


def proofs(recorded: StoredRun, f: str) -> list[dict[str, object]]:
    """Return the unmasked proofs of all operations with this function."""
    return [
        proof
        for op in recorded.history
        if op.f == f and "proof" in op.value
        for proof in op.value["proof"]
        if "masked" not in proof
    ]


def normalized(text: str) -> str:
    """Remove the parts of the output that vary between runs."""
    return FIGURES.sub("N", FAULT_LINES.sub("", SATURATION_NOTE.sub("", text)))


@pytest.mark.processes
def test_the_service_is_valid_and_each_fault_is_proven(tmp_path: Path) -> None:
    command, output = VALID
    assert normalized(assert_valid(tmp_path, command)) == normalized(output)
    history = (tmp_path / "store" / "latest" / "history.jsonl").read_text()
    # pyenv's python3 is a script, which briefly consists of several processes.
    history = re.sub(r'"\d+ processes ', '"process ', history)
    shown = re.findall(r'^\{"effective".*\}$', PAGE, flags=re.MULTILINE)
    assert len(shown) == 2
    for line in shown:  # which nodes are hit first may differ
        assert line.partition(',"target"')[0] in history


def assert_valid(directory: Path, command: str) -> str:
    """Assert that a shortened run is valid and that every fault took effect. Return its output."""
    assert "--time-limit 20" in command
    short = command.replace("--time-limit 20", "--time-limit 12")
    busy = " --option min-response-fraction=0.5"  # other tests may slow the machine down
    code, stdout, recorded = run(directory, short + busy)
    stdout = stdout.replace(busy, "")
    assert code == 0, stdout
    for fault in ("partition", "kill", "pause"):
        effects = [proof.get("effective") for proof in proofs(recorded, f"start-{fault}")]
        assert True in effects
        assert False not in effects
    assert not [op.error for op in recorded.history if op.process < 0 and op.error]
    return stdout


@pytest.mark.deep
@pytest.mark.processes
def test_stale_reads_are_found_and_explained(tmp_path: Path) -> None:
    command, output = INVALID
    assert re.match(STALE_READ, output)
    assert_invalid(tmp_path, command)


def assert_invalid(directory: Path, command: str) -> None:
    """Assert that the terminal and the report show a stale read."""
    code, stdout, _ = run(directory, command)
    assert code == 1, stdout
    # Occasionally no read returns the newer value, which is then reported as a lost write.
    # A stale read can also make a later, correct result look like an overwritten value.
    assert re.search(f"{STALE_READ}|INVALID: overwritten value reappeared", stdout), stdout
    report = (directory / "store" / "latest" / "report.html").read_text()
    assert stdout.splitlines()[1].removeprefix("INVALID: ")[:60] in report


@pytest.mark.processes
@pytest.mark.deep
def test_the_hunt_finds_the_bug(tmp_path: Path) -> None:
    (command,) = re.findall(r"^splitbrain (hunt .*)$", PAGE, flags=re.MULTILINE)
    done = execute(tmp_path, f"{command} --minutes 2")
    assert done.returncode == 1, done.stdout + done.stderr


class Compose:
    """The example's Compose project, with a unique name and image, and without published ports."""

    def __init__(self, directory: Path, base: str) -> None:
        self.name = f"own{os.getpid()}"
        self.image = f"own-service-test-{os.getpid()}"
        shutil.copytree(EXAMPLE, directory / "composed")
        self.file = directory / "composed" / "compose.yaml"
        text = self.file.read_text()
        self.file.write_text(re.sub(r"\n    ports: .*", "", text))
        self.environment = {
            **os.environ, "BASE_IMAGE": base, "OWN_SERVICE_IMAGE": self.image,
            "COMPOSE_DOCKER_CLI_BUILD": "0",
        }  # fmt: skip

    def __call__(self, *arguments: str, **environment: str) -> None:
        done = subprocess.run(
            ["docker-compose", "-p", self.name, "-f", str(self.file), *arguments],
            env={**self.environment, **environment},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr

    def named(self, command: str) -> str:
        """Adapt a documented command to this project's name."""
        assert "--compose own_service" in command
        return command.replace("--compose own_service", f"--compose {self.name}")

    def states(self) -> list[tuple[str, str, str]]:
        """Return the name, ID and state of each container."""
        form = "{{.Names}} {{.ID}} {{.State}}"
        done = subprocess.run(
            ["docker", "ps", "-a", "--filter", f"name={self.name}_", "--format", form],
            capture_output=True, text=True, check=True,
        )  # fmt: skip
        return sorted(tuple(line.split()) for line in done.stdout.splitlines())  # type: ignore[misc]


@pytest.fixture
def compose(tmp_path: Path) -> Iterator[Compose]:
    if shutil.which("docker-compose") is None:
        pytest.skip("docker-compose is not installed: apt-get install docker-compose")
    try:
        with contextlib.closing(image.connect()) as client:
            base = image.ensure_image(client).tag  # this image always has python3
    except SplitbrainError as error:
        pytest.skip(f"docker: {error}")
    if missing := DockerSubstrate().missing.get(Fault.PARTITION):
        pytest.skip(f"docker: {missing}")
    project = Compose(tmp_path, base)
    try:
        yield project
    finally:
        project("down", "-t", "1", "--volumes", "--rmi", "all")


@pytest.mark.docker
@pytest.mark.processes
@pytest.mark.deep
def test_a_compose_project_is_tested_and_restored(compose: Compose, tmp_path: Path) -> None:
    compose("up", "--build", "-d")
    before = compose.states()
    assert [state for _, _, state in before] == ["running"] * 3
    assert_valid(tmp_path, compose.named(COMPOSE_COMMAND))
    assert compose.states() == before


@pytest.mark.docker
@pytest.mark.processes
@pytest.mark.deep
def test_stale_reads_are_found_in_a_compose_project(compose: Compose, tmp_path: Path) -> None:
    compose("up", "--build", "-d", OWN_SERVICE_FLAGS="--stale")
    assert_invalid(tmp_path, compose.named(COMPOSE_COMMAND) + " --time-limit 10")


@pytest.mark.docker
@pytest.mark.processes
@pytest.mark.deep
def test_the_service_is_tested_in_containers_that_the_run_creates(
    compose: Compose, tmp_path: Path
) -> None:
    compose("build")
    own = f"--nodes 3 --option image={compose.image}"
    command = COMPOSE_COMMAND.replace("--compose own_service", own)
    assert_valid(tmp_path, command)
    assert compose.states() == []


def test_code_blocks_are_copied_from_the_example() -> None:
    code = (EXAMPLE / "own_service.py").read_text()
    assert len(code.splitlines()) <= 85  # the page says about 80
    *blocks, suite = re.findall(r"```python\n(.*?)```", PAGE, flags=re.DOTALL)
    assert len(blocks) == 4
    for block in blocks:
        assert block in code
    ast.parse(suite)


def test_the_service_imports_only_the_standard_library() -> None:
    text = (EXAMPLE / "server.py").read_text()
    imported: set[str] = set()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            imported |= {name.name.partition(".")[0] for name in node.names}
        elif isinstance(node, ast.ImportFrom):
            imported.add(str(node.module).partition(".")[0])
    assert imported
    assert imported <= sys.stdlib_module_names
    assert len(text.splitlines()) < 140


def test_the_compose_file_is_valid_and_publishes_only_on_loopback() -> None:
    compose = shutil.which("docker-compose")
    if compose is None:
        pytest.skip("docker-compose is not installed: apt-get install docker-compose")
    done = subprocess.run(
        [compose, "-f", str(EXAMPLE / "compose.yaml"), "config"],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "OWN_SERVICE_IMAGE": "another"},
    )
    assert done.returncode == 0, done.stderr
    ports = re.findall(r"- (\S+:8000)", done.stdout)
    assert len(ports) == 3
    assert all(port.startswith("127.0.0.1:") for port in ports)
    assert done.stdout.count("image: another") == 3
