"""The rules that CI enforces: which skips fail, that every shard runs, and import cycles."""

import os
import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.import_cycles import cycles
from tests.suites import SHARDS, mark_deep_cases

ROOT = Path(__file__).parent.parent
NO_SERVER = "def test_server(): pytest.skip('apt install etcd-server')\n"
NO_DRIVER = "pytest.importorskip('no_such_driver', reason='pip install no-such-driver')\n"
NO_ROOT = "def test_root(): pytest.skip('needs root')\n"


def test_only_skips_for_missing_software_fail(tmp_path):
    for number, source in enumerate((NO_ROOT, NO_SERVER, NO_DRIVER)):
        (tmp_path / f"test_{number}.py").write_text(f"import pytest\n{source}")
    completed = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-ptests.strict_ci",
            "--continue-on-collection-errors",
        ],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTHONPATH": str(ROOT),
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
    )
    assert "1 failed, 1 skipped, 1 error" in completed.stdout, completed.stderr


def test_make_deep_runs_every_shard():
    assert f"SHARDS := {' '.join(SHARDS)}\n" in (ROOT / "Makefile").read_text()


def test_deep_except_keeps_only_the_matching_cases_and_rejects_a_stale_pattern():
    def deep_cases(pattern):
        cases = [
            Mock(nodeid=f"test[{name}]", callspec=Mock(id=name)) for name in ("redis", "etcd")
        ]
        for case in cases:
            case.get_closest_marker.return_value = pytest.mark.deep_except(pattern)
        mark_deep_cases(cases, has_all_cases=True)
        return [case.callspec.id for case in cases if case.add_marker.called]

    assert deep_cases("red*") == ["etcd"]
    with pytest.raises(pytest.UsageError, match="no case that matches"):
        deep_cases("mysql")


def test_import_cycle_through_a_function_is_detected(tmp_path, monkeypatch):
    package = tmp_path / "tangled"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "a.py").write_text("from tangled import b\n")
    (package / "b.py").write_text("def f():\n    from tangled.a import b\n")
    (package / "c.py").write_text("from tangled import a, b\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert cycles("tangled") == [["tangled.a", "tangled.b"]]


def test_a_second_machine_runs_every_test_that_did_not_pass_on_the_first(tmp_path):
    (tmp_path / "test_plain.py").write_text(
        "import os, pytest\n"
        "def test_anywhere(): pass\n"
        "@pytest.mark.skipif('SERVER' not in os.environ, reason='no server')\n"
        "def test_server(): pass\n"
    )
    (tmp_path / "test_driver.py").write_text(
        "import os, pytest\n"
        "if 'SERVER' not in os.environ: pytest.skip('no driver', allow_module_level=True)\n"
        "def test_driver(): pass\n"
    )

    def run(option, **variables):
        argv = [sys.executable, "-m", "pytest", "-v", "-ptests.passed_elsewhere", option]
        environment = {
            **os.environ,
            "PYTHONPATH": str(ROOT),
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            **variables,
        }
        output = subprocess.check_output(argv, cwd=tmp_path, env=environment, text=True)
        return re.findall(r"::(\w+) PASSED", output)

    assert run("--record-passed=passed") == ["test_anywhere"]
    assert run("--except-passed=passed", SERVER="1") == ["test_driver", "test_server"]
