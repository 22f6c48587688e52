"""The environment in which bundled servers start."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from splitbrain.env import launchers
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


BROKEN_LAUNCHER = """
import msgspec
from splitbrain.runner.catalog import builtin

SYSTEM, DAMAGE = {system!r}, {damage!r}
Bundled = type(builtin().systems[SYSTEM]())

class Own(Bundled):
    def program(self, spec, node, links):
        program = super().program(spec, node, links)
        script = f'cd "$0"; if [ -d database ]; then {{DAMAGE}}; fi; exec "$@"'
        argv = ("sh", "-c", script, node.data_dir, *program.argv)
        return msgspec.structs.replace(program, argv=argv)

SYSTEMS = {{"own": Own}}
"""


@pytest.mark.deep_except("postgres-launcher")
@pytest.mark.parametrize(
    ("system", "damage", "expected"),
    [
        ("postgres", "unset SPLITBRAIN_POSTGRES_PASSWORD", ("unknown", "launcher-failed")),
        ("postgres", "rm -f database/global/pg_control", ("invalid", None)),
        ("mariadb", "rm -rf tmp; touch tmp", ("unknown", "launcher-failed")),
    ],
    ids=["postgres-launcher", "postgres-server", "mariadb-launcher"],
)
def test_a_failure_of_the_launcher_is_no_finding(system, damage, expected, tool):
    (tool.directory / "own.py").write_text(BROKEN_LAUNCHER.format(system=system, damage=damage))
    kill = {"time_ns": 300_000_000, "f": "start-kill", "targets": ["n1"], "id": "kill-1"}
    (tool.directory / "faults.jsonl").write_text(json.dumps(kill))
    flags = (
        "--system",
        "own",
        "--load",
        "own.py",
        "--faults",
        "faults.jsonl",
        *SHORT,
        "--json",
    )
    result = tool.call("run", "register", *flags, "-o", "recovery-seconds=1")
    if "not installed" in result.stderr:
        pytest.skip(result.stderr)
    row = json.loads(result.stdout)
    assert (row["verdict"], row.get("reason")) == expected, result.stderr


def test_anomalies_are_no_findings_in_a_run_whose_launcher_failed(invoke):
    flags = ("--on", "sim", "--bug", "ack-on-append", "--nemesis", "partition", "--seed", 1)
    assert invoke("run", "register", *flags, "--time-limit", 20).exit_code == 1
    history = Path("store/latest/history.jsonl")
    *ops, end = map(json.loads, history.read_text().splitlines())
    value = {"reason": "exit code 1", "log": [f"{launchers.FAILED}LookupError: ascii"]}
    ops += [
        {**end, "f": "node-crash", "node": "n1", "value": value},
        {**end, "index": len(ops) + 1},
    ]
    history.write_text("".join(f"{json.dumps(op)}\n" for op in ops))
    result = invoke("check", "store/latest")
    assert result.exit_code == 3, result.output
    assert "LookupError: ascii" in result.output
