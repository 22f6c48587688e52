"""Testing a system other than minitikv imports neither minitikv nor gRPC."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.errors import Unsupported
from splitbrain.systems.postgres.system import find_binaries

PLUGIN = Path(__file__).parents[1] / "public_plugin.py"
UNWANTED = ("splitbrain.cluster", "splitbrain.systems.minitikv", "grpc", "google.protobuf")

PROGRAM = """
import atexit, json, sys
atexit.register(lambda: print(json.dumps(sorted(sys.modules))))
from splitbrain.cli import main
main()
"""


def splitbrain(command: str, cwd: Path) -> tuple[str, list[str]]:
    """Run a command, and return its output and the unwanted modules that it imported."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *command.split()],
        cwd=cwd,
        capture_output=True,
        text=True,
        check=False,
    )
    output, _, modules = done.stdout.rstrip().rpartition("\n")
    unwanted = [name for name in json.loads(modules) if name.startswith(UNWANTED)]
    return output + done.stderr, unwanted


@pytest.fixture
def postgres() -> None:
    pytest.importorskip("psycopg", reason="pip install 'psycopg[binary]'")
    try:
        find_binaries()
    except Unsupported as error:
        pytest.skip(str(error))


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.usefixtures("postgres")
def test_postgres_run_check_and_report_do_not_import_minitikv(tmp_path: Path) -> None:
    output, unwanted = splitbrain(
        "run append --system postgres --nodes 1 --nemesis all --nemesis-interval 1 --time-limit 4 "
        "--seed 1 --option isolation=serializable --option synchronous-commit=on",
        tmp_path,
    )
    assert " operations on PostgreSQL" in output
    assert "start-" in (tmp_path / "store/latest/faults.jsonl").read_text()
    assert unwanted == []
    for command in ("check store/latest", "report store/latest"):
        output, unwanted = splitbrain(command, tmp_path)
        assert ("splitbrain: " in output, unwanted) == (False, []), output


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="apt install redis-server")
@pytest.mark.parametrize("workload", ["register", "bank", "queue"])
def test_redis_dry_run_does_not_import_minitikv(workload: str, tmp_path: Path) -> None:
    output, unwanted = splitbrain(
        f"run {workload} --system redis --nodes 3 --nemesis all -o appendfsync=always --dry-run",
        tmp_path,
    )
    assert ("splitbrain: " in output, unwanted) == (False, []), output


def test_plugin_run_with_its_own_options_does_not_import_grpc(tmp_path: Path) -> None:
    shutil.copy(PLUGIN, tmp_path)
    output, unwanted = splitbrain(
        f"run bidding --load {PLUGIN.name} --system auction --on sim --nodes 1 --time-limit 3 "
        "--nemesis all,recess --nemesis-interval 1 --option highest-bid=9 --seed 1",
        tmp_path,
    )
    assert "\nVALID: " in output
    # The names of the plugin's options are compared with minitikv's, which imports its description.
    assert [name for name in unwanted if not name.startswith("splitbrain.")] == []


def test_unknown_option_is_matched_against_all_systems(tmp_path: Path) -> None:
    output, unwanted = splitbrain("run register --system postgres -o split-key=3", tmp_path)
    assert "split-keys" in output
    assert "splitbrain.systems.minitikv" in unwanted
