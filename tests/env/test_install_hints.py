"""A missing package is reported early, with a command that works when it is pasted."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.env.install_hints import HINT_PREFIX
from splitbrain.substrates.tools.procfs import find_program

ROOT = Path(__file__).parents[2]
WITHOUT_PACKAGE = """
import sys
sys.modules[sys.argv.pop(1)] = None
from splitbrain.__main__ import main
main()
"""


@pytest.mark.deep_except("psycopg-*", "docker-*")
@pytest.mark.parametrize(
    ("module", "package", "command"),
    [
        ("psycopg", "psycopg[binary]", "run append --system postgres"),
        ("nats", "nats-py", "hunt --system nats"),
        ("docker", "docker", "run register --on docker"),
        ("paramiko", "paramiko", "run register --on ssh --hosts hosts.txt --nodes 1"),
        (
            "mfusepy",
            "mfusepy",
            "run register --load own_service.py --system own-service --nemesis power",
        ),
        ("sqlglot", "sqlglot", "run mysql-front-end --on sim"),
    ],
)
def test_the_error_ends_with_the_command_and_no_run_is_created(
    tmp_path, module, package, command
):
    (tmp_path / "hosts.txt").write_text("127.0.0.1\n")
    shutil.copytree(ROOT / "examples/own_service", tmp_path, dirs_exist_ok=True)
    argv = [sys.executable, "-c", WITHOUT_PACKAGE, module, *command.split()]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 4, result.stderr
    _, _, hint = result.stderr.strip().partition(HINT_PREFIX)
    assert re.fullmatch(rf".* install .*'{re.escape(package)}[<>]\S+'( '\S+')*", hint)
    assert "splitbrain[" not in hint
    assert not (tmp_path / "store").exists()


def test_an_outdated_driver_is_reported_in_the_same_way(tmp_path):
    metadata = tmp_path / "redis-3.5.3.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text("Name: redis\nVersion: 3.5.3\n")
    (tmp_path / "redis.py").touch()
    argv = [sys.executable, "-m", "splitbrain", "run", "register", "--system", "redis"]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 4
    assert re.search(rf"3\.5\.3 is installed\. {HINT_PREFIX}.* 'redis\S+'$", result.stderr)
    assert not (tmp_path / "store").exists()


def test_nothing_advises_installing_splitbrain_from_an_index():
    paths = [ROOT / "README.md"]
    for directory, pattern in (("docs", "*.md"), ("src", "*.py"), ("drills", "*.toml")):
        paths += (ROOT / directory).rglob(pattern)
    advice = re.compile(r"(pip|pipx|tool) install ['\"]?splitbrain")
    assert [path for path in paths if advice.search(path.read_text())] == []


INSTALLATIONS = {
    "checkout": ("make .venv/.installed-core", ".venv/bin/splitbrain"),
    "pip": ("python3 -m venv ~/env && ~/env/bin/pip install .", "~/env/bin/splitbrain"),
    "pipx": ("pipx install .", "~/.local/bin/splitbrain"),
    "uv": ("uv tool install .", "~/.local/bin/splitbrain"),
}


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.interop
@pytest.mark.skipif(not find_program("postgres"), reason="apt install postgresql")
@pytest.mark.parametrize("method", INSTALLATIONS)
def test_the_pasted_command_makes_postgres_work(tmp_path, method):
    install, splitbrain = INSTALLATIONS[method]
    home, tools = tmp_path / "my home", tmp_path / "tools"
    checkout = home / "checkout" if method != "checkout" else tmp_path / "checkout"
    ignored = shutil.ignore_patterns(".*", "store", "servers", "*.egg-info", "__pycache__")
    shutil.copytree(ROOT, checkout, ignore=ignored)
    subprocess.run([sys.executable, "-m", "venv", tools], check=True)
    if method in ("pipx", "uv"):
        subprocess.run([tools / "bin/pip", "install", "-q", method], check=True)
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("XDG_", "PIPX_", "MAKE", "PYTHON", "VIRTUAL_ENV"))
    }
    environment |= {"HOME": str(home), "PATH": f"{tools}/bin:{os.defpath}"}

    def shell(command, directory):
        return subprocess.run(
            ["bash", "-c", command],
            cwd=directory,
            env=environment,
            capture_output=True,
            text=True,
        )

    installed = shell(install, checkout)
    assert installed.returncode == 0, installed.stderr
    command = f"{splitbrain} run append --system postgres --time-limit 3"
    rejected = shell(command, checkout)
    assert rejected.returncode == 4, rejected.stderr
    assert not (checkout / "store").exists()
    pasted = shell(rejected.stderr.partition(HINT_PREFIX)[2], tmp_path)
    assert pasted.returncode == 0, pasted.stderr
    result = shell(command, checkout)
    assert result.returncode == 0, result.stdout + result.stderr
