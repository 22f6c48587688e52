"""The rules that CI enforces: which failures are retried, which skips fail, and import cycles."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.import_cycles import cycles

RACE = "@pytest.mark.processes\ndef test_race(): assert False\n"
LEAK = """
@pytest.mark.processes
def test_race():
    file = open(__file__)
    file.cycle = file
    assert False

def test_later(): __import__("gc").collect()
"""
DEFECT = "def test_defect(): assert False\n"
NO_SERVER = (
    "@pytest.mark.processes\ndef test_server(): pytest.skip('apt install etcd-server')\n"
)
NO_DRIVER = "pytest.importorskip('no_such_driver', reason='pip install no-such-driver')\n"
NO_ROOT = "def test_root(): pytest.skip('needs root')\n"


@pytest.mark.processes
@pytest.mark.parametrize(
    ("sources", "passes", "retried"),
    [
        ([NO_ROOT], True, []),
        ([RACE, NO_ROOT], False, ["test_0.py::test_race"]),
        ([LEAK], False, ["test_0.py::test_race"]),
        ([RACE, DEFECT], False, []),
        ([RACE, NO_SERVER], False, []),
        ([RACE, NO_DRIVER], False, []),
    ],
    ids=["other-skip", "race", "leak", "defect", "missing-server", "missing-driver"],
)
def test_only_failures_of_real_processes_are_retried(tmp_path, sources, passes, retried):
    for number, source in enumerate(sources):
        (tmp_path / f"test_{number}.py").write_text(f"import pytest\n{source}")
    retry_list = tmp_path / "retry.txt"
    retry_list.touch()
    plugins = ["-p", "xdist.plugin", "-p", "tests.strict_ci", "-Werror", "-omarkers=processes"]
    completed = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "-n1", f"--retry-list={retry_list}"],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTHONPATH": str(Path(__file__).parent.parent),
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
    )
    assert completed.returncode == (0 if passes else 1), completed.stdout + completed.stderr
    assert retry_list.read_text().splitlines() == retried


def test_import_cycle_through_a_function_is_detected(tmp_path, monkeypatch):
    package = tmp_path / "tangled"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "a.py").write_text("from tangled import b\n")
    (package / "b.py").write_text("def f():\n    from tangled.a import b\n")
    (package / "c.py").write_text("from tangled import a, b\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert cycles("tangled") == [["tangled.a", "tangled.b"]]
