"""Fixtures for substrate tests, built around a toy program that runs on every substrate."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import functools
import importlib.util
import json
import os
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import (
    Journal,
    NullJournal,
    Program,
    RunInfo,
    Substrate,
    Testbed,
)
from splitbrain.errors import SplitbrainError
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.tools.private import PRIVATE_DIRECTORY
from tests.runs import run_info

TOY = Path(__file__).with_name("toy.py")


def load_toy() -> ModuleType:
    """Load the toy program as a module for ``sim``, only once and under a fixed name."""
    name = "splitbrain_test_toy"
    if name not in sys.modules:
        spec = importlib.util.spec_from_file_location(name, TOY)
        assert spec is not None
        assert spec.loader is not None
        sys.modules[name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
    return sys.modules[name]


class Case:
    """A substrate together with the toy program.

    ``run`` opens a testbed, starts the toy on every node, awaits the test body, and closes the
    testbed.
    """

    def __init__(self, substrate: Substrate, directory: Path) -> None:
        self.substrate = substrate
        self.directory: Path | None = directory
        self.nodes: tuple[str, ...] = ("n1", "n2", "n3")
        self.options: dict[str, Any] = {}
        self.topology = ""
        # Include the PID, because parallel workers use test directories with the same names.
        self.label = f"test-{os.getpid()}-{directory.parent.name}-{directory.name}"
        self.journal: Journal = NullJournal()
        self.events: list[Mapping[str, Any]] = []
        self.power = self.disk_faults = self.clock_faults = False

    @property
    def real(self) -> bool:
        """Whether the nodes are real processes rather than simulated."""
        return self.substrate.name != "sim"

    def run_info(self) -> RunInfo:
        spec = TestSpec(
            workload="none",
            substrate=self.substrate.name,
            nodes=self.nodes,
            options=self.options,
            topology=self.topology,
            seed=7,
        )
        return run_info(
            spec,
            self.directory,
            label=self.label,
            journal=self.journal,
            events=self.events.append,
            power=self.power,
            disk_faults=self.disk_faults,
            clock_faults=self.clock_faults,
        )

    def program(self, testbed: Testbed, name: str, **config: Any) -> Program:
        if not self.real:
            return Program(name="toy", control=True, build=load_toy().ToyShell)
        node = testbed.node(name)
        full_config = {
            "node": name,
            "peers": self.nodes,
            "listen": node.address,
            "links": testbed.links(name),
            "data": node.data_dir,
            "control": node.control_path,
            "power": self.power,
            **config,
        }
        return Program(
            name="toy",
            argv=(node.python, f"{node.config_dir}/toy.py", f"{node.config_dir}/toy.json"),
            files={"toy.json": json.dumps(full_config).encode(), "toy.py": TOY.read_bytes()},
            control=True,
        )

    def run(
        self, body: Callable[[Testbed], Awaitable[None]], *, start: bool = True, **config: Any
    ) -> None:
        async def main() -> None:
            testbed = await self.substrate.open(self.run_info())
            try:
                if start:
                    await asyncio.gather(
                        *(
                            testbed.node(name).start(self.program(testbed, name, **config))
                            for name in self.nodes
                        )
                    )
                await body(testbed)
            finally:
                await testbed.close()

        self.substrate.run(main)


@pytest.fixture(autouse=True)
def state_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Isolate tests from the user's real state directory."""
    home = tmp_path / "state"
    monkeypatch.setenv("XDG_STATE_HOME", str(home))
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
    return home


@pytest.fixture(params=["same file system", "other file system"])
def data_file_system(request, tmp_path: Path, monkeypatch) -> Iterator[None]:
    """Put the private directories where the run directory can get them by a rename, or cannot."""
    if request.param == "same file system":
        yield
        return
    if os.stat("/dev/shm").st_dev == tmp_path.stat().st_dev:
        pytest.skip("the test's directory is in /dev/shm")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        monkeypatch.setenv(PRIVATE_DIRECTORY, directory)
        yield
        assert os.listdir(directory) == []


@pytest.fixture
def local_case(tmp_path: Path) -> Case:
    return Case(LocalSubstrate(), tmp_path / "run")


@functools.cache
def no_containers() -> str:
    """Return the reason why container tests cannot run on this machine, or "" if they can."""
    from splitbrain.substrates.docker import image
    from splitbrain.substrates.docker.substrate import DockerSubstrate

    try:
        with contextlib.closing(image.connect()) as client:
            image.ensure_image(client)
    except SplitbrainError as error:
        return str(error)
    return DockerSubstrate().missing.get(Fault.PARTITION, "")


@pytest.fixture
def exclusive_machine() -> Iterator[None]:
    """Run such tests one at a time, because nodes can time out if two clusters start together.

    Images are built by fixtures with a wider scope, so they are built before the lock is taken.
    """
    with Path(tempfile.gettempdir(), f"splitbrain-tests-{os.getuid()}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def make_case(substrate: str, directory: Path) -> Case:
    """Return a Case for the substrate, or skip the test if the substrate is unavailable."""
    if substrate == "local":
        return Case(LocalSubstrate(), directory)
    if substrate == "netns":
        from splitbrain.substrates.netns import NetnsSubstrate

        case = Case(NetnsSubstrate(), directory)
        if Fault.PARTITION in case.substrate.missing:
            pytest.skip(f"netns: {case.substrate.missing[Fault.PARTITION]}")
        return case
    if substrate == "docker":
        from splitbrain.substrates.docker.substrate import DockerSubstrate

        if reason := no_containers():
            pytest.skip(f"docker: {reason}")
        return Case(DockerSubstrate(), directory)
    from splitbrain.substrates.sim import SimSubstrate

    return Case(SimSubstrate(), directory)


@pytest.fixture(
    params=[
        "local",
        "sim",
        "netns",
        pytest.param("docker", marks=pytest.mark.docker),
        pytest.param("ssh", marks=pytest.mark.ssh),
    ]
)
def case(request: pytest.FixtureRequest, tmp_path: Path) -> Case:
    """A Case for each substrate in turn."""
    if request.param == "ssh":
        case: Case = request.getfixturevalue("ssh_case")
        return case
    return make_case(request.param, tmp_path / "run")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the slow variants as deep: some contract tests over SSH, and resets in containers."""
    for item in items:
        deep_endings = (
            "[docker-reset]",
            "[ssh-hold]",
            "[ssh-reset]",
            "close_is_idempotent[ssh]",
        )
        if item.name.endswith(deep_endings):
            item.add_marker(pytest.mark.deep)


@pytest.fixture(scope="session")
def ssh_lab(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Any]:
    """Session-wide hosts with SSH servers. The test is skipped if Docker is unavailable.

    There are three hosts, or five if any selected test is marked ``deep``.
    """
    deep = any(item.get_closest_marker("deep") for item in request.session.items)
    sys.path.insert(0, str(Path(__file__).with_name("ssh")))
    from ssh_lab import Lab

    try:
        lab = Lab(tmp_path_factory.mktemp("ssh-home"), 5 if deep else 3)
    except SplitbrainError as error:
        pytest.skip(f"ssh: {error}")
    yield lab
    lab.close()


@pytest.fixture
def ssh_home(ssh_lab: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The SSH lab, with HOME set to a directory that contains its key and known hosts."""
    cache = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    monkeypatch.setenv("XDG_CACHE_HOME", cache)
    monkeypatch.setenv("HOME", str(ssh_lab.home))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    return ssh_lab


@pytest.fixture
def ssh_case(ssh_home: Any, tmp_path: Path) -> Case:
    """A Case that runs on the SSH lab's hosts."""
    from splitbrain.substrates.ssh.substrate import SshSubstrate

    case = Case(SshSubstrate(), tmp_path / "run")
    case.options["hosts"] = ssh_home.hosts(len(ssh_home.addresses))
    return case


@pytest.fixture
def docker_case(tmp_path: Path) -> Case:
    return make_case("docker", tmp_path / "run")
