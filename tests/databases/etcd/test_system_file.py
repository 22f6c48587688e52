"""The routine operations of the example system file, on real etcd."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.databases.etcd.server import ETCD, MISSING

EXAMPLE = Path(__file__).parents[3] / "examples" / "etcd_system_file"
PROGRAMS = ("etcdctl", "curl")

pytestmark = [
    pytest.mark.deep,
    pytest.mark.processes,
    pytest.mark.skipif(ETCD is None, reason=MISSING),
    pytest.mark.skipif(
        not all(map(shutil.which, PROGRAMS)), reason="etcdctl or curl is missing"
    ),
]


def run(tool, faults, time_limit, old="", new=""):
    """Run the example, in which ``new`` replaces the command that contains ``old``."""
    shutil.copytree(EXAMPLE, tool.directory, dirs_exist_ok=True)
    file = tool.directory / "splitbrain.toml"
    if old:
        text, count = re.subn(f'".*{old}.*"', f'"{new}"', file.read_text())
        assert count == 1
        file.write_text(text)
    completed = tool.call(
        "run", "register", "--load", file.name, "--nemesis", faults, "--time-limit", time_limit,
        "--nemesis-interval", 2, "--concurrency", 3, "--rate", 20, "--seed", 1, "--json",
        "--option", "recovery-seconds=10", timeout_s=180,
    )  # fmt: skip
    assert tool.labelled() == []
    return json.loads(completed.stdout)


def test_each_operation_is_proven(tool):
    result = run(tool, "transfer,snapshot,change-members", 20)
    assert result["verdict"] == "valid", result["summary"]
    history = (tool.directory / result["run"] / "history.jsonl").read_text()
    for observed in ("as the leader", "snapshot probe: 0, then 1", "rejoined without its data"):
        assert re.search(f'"effective":true,"observed":"[^"]*{observed}', history)


@pytest.mark.parametrize(
    ("fault", "old", "new", "reason", "message"),
    [
        ("transfer", "sh transfer", "true", "no-effect", "the leadership did not move"),
        ("snapshot", "sh snapshot", "true", "no-effect", "snapshot probe: 0, then 0"),
        ("change-members", "sh remove", "true", "no-effect", "is still a member"),
        ("snapshot", "sh snapshot", "./admin.sh x y", "no-effect", "unknown action: x"),
        ("change-members", "member add", "etcdctl --x", "no-progress", "unknown flag: --x"),
    ],
)
def test_a_broken_command_makes_the_verdict_unknown(tool, fault, old, new, reason, message):
    result = run(tool, fault, 5, old, new)
    assert (result["verdict"], result["reason"]) == ("unknown", reason), result["summary"]
    assert message in json.dumps(result["checkers"]["earned"])
