"""The environment in which bundled servers start."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import find_program

pytestmark = pytest.mark.processes

SHORT = ("--nodes", 1, "--time-limit", 1, "--seed", 1)
PLUGIN = """
import msgspec
from splitbrain.systems.nats import NatsSystem

class Own(NatsSystem):
    server = msgspec.structs.replace(NatsSystem.server, native=False)

    def program(self, spec, node, links):
        program = super().program(spec, node, links)
        return msgspec.structs.replace(program, argv=("bin/nats-server", *program.argv[1:]))

SYSTEMS = {"own": Own}
"""


def installed(name):
    return find_program(name) or pytest.skip(f"{name} is not installed")


def wrap(directory, name, before="", after=""):
    """Write a script that runs a command, and then the installed program with more arguments."""
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    (directory / name).write_text(f'#!/bin/sh\n{before}\nexec {installed(name)} "$@" {after}\n')
    (directory / name).chmod(0o755)


@pytest.mark.parametrize("system", ["nats", "own"])
def test_only_a_users_program_runs_in_the_current_directory(system, tool):
    wrap(tool.directory / "bin", "nats-server", f"pwd -P >{tool.directory}/where")
    (tool.directory / "own.py").write_text(PLUGIN)
    flags = ("--system", system, "--load", "own.py", *SHORT)
    result = tool.call("run", "queue", *flags, PATH=f"bin:{os.environ['PATH']}")
    assert result.returncode == 0, result.stderr
    where = Path((tool.directory / "where").read_text().strip())
    assert where == tool.directory if system == "own" else where.match("splitbrain-*/data/n1")


@pytest.mark.deep
def test_versions_behind_one_wrapper_do_not_share_cached_data(tool):
    with tempfile.TemporaryDirectory() as shims:  # the user nobody must be able to enter it
        for name in ("postgres", "initdb"):
            wrap(Path(shims), name, '[ "$1" = --version ] && exec echo "$SELECTED"')
        for version in ("15.1", "16.1", "15.1"):
            result = tool.call(
                "run", "register", "--system", "postgres", "-o", f"binaries={shims}", *SHORT,
                SELECTED=version, XDG_CACHE_HOME=str(tool.directory / "cache"),
            )  # fmt: skip
            assert result.returncode == 0, result.stderr
    assert len(list(tool.directory.glob("cache/**/*.tar"))) == 2


@pytest.mark.skipif(os.geteuid() != 0, reason="dropping a capability requires root")
@pytest.mark.parametrize(("system", "code"), [("postgres", 4), ("mariadb", 4), ("etcd", 0)])
def test_clock_of_another_user_requires_a_capability(system, code):
    argv = ["setpriv", "--bounding-set=-sys_ptrace", sys.executable, "-m", "splitbrain", "run"]
    argv += ["register", "--system", system, "--nodes", "1", "--nemesis", "clock", "--dry-run"]
    result = subprocess.run(argv, capture_output=True, text=True)
    assert result.returncode == code, result.stderr
    assert ("CAP_SYS_PTRACE" in result.stderr) == bool(code)
