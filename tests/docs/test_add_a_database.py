"""The guides for adding a database match their examples, and their commands pass."""

import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from splitbrain.errors import Definite
from splitbrain.systems.jsonlines import decode, error_of
from tests.preloaded import run_module

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "guides" / "add-a-database.md").read_text()
PROTOCOL = (ROOT / "docs" / "reference" / "client-programs.md").read_text()
EXAMPLE = ROOT / "examples" / "my_etcd" / "my_etcd.py"
QUEUE = ROOT / "examples" / "my_queue" / "my_queue.py"


def test_code_blocks_are_copied_from_the_example():
    section = PAGE.partition("## Write the client")[2].partition("\n### Servers")[0]
    blocks = re.findall(r"```python\n(.*?)```", section, flags=re.DOTALL)
    for block, example in zip(blocks, (EXAMPLE, EXAMPLE), strict=True):
        assert block in example.read_text()


def test_documented_messages_and_error_codes_match_the_protocol():
    shown = [
        decode(line.encode())
        for line in re.findall(r'^\{"src".*\}$', PROTOCOL, flags=re.MULTILINE)
    ]
    types = [message.type for message in shown]
    assert types == ["init", "init_ok", "write", "write_ok", "echo", "echo_ok"]
    (definite,) = re.findall(
        r"^\| ([\d, ]+) \| The operation had no effect", PROTOCOL, flags=re.MULTILINE
    )
    actual = {code for code in range(100) if isinstance(error_of({"code": code}), Definite)}
    assert actual == {int(code) for code in definite.split(",")}


def run_command(directory, command, **changes):
    """Run a documented command in the directory, with the examples and extra flags."""
    (directory / "examples").symlink_to(ROOT / "examples")
    shutil.copy(EXAMPLE, directory)
    arguments = shlex.split(command)
    options = [word for name, value in changes.items() for word in (f"--{name}", str(value))]
    env = {**os.environ, "XDG_STATE_HOME": str(directory)}
    return run_module("splitbrain", *arguments, *options, cwd=directory, env=env)


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.skipif(shutil.which("etcd") is None, reason="apt install etcd-server")
def test_the_etcd_example_is_valid(tmp_path):
    command = re.findall(r"^splitbrain (run .*my_etcd.py .*--seed 1)$", PAGE, re.MULTILINE)[0]
    done = run_command(tmp_path, command, **{"time-limit": 6, "nemesis-interval": 1})
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="apt install redis-server")
def test_the_queue_example_is_valid(tmp_path):
    (command,) = re.findall(r"^splitbrain (run queue .*)$", QUEUE.read_text(), re.MULTILINE)
    done = run_command(tmp_path, command, **{"time-limit": 6, "nemesis-interval": 1, "seed": 1})
    assert done.returncode == 0, done.stdout + done.stderr
