"""Test settings have the same meaning on the command line, in files and in Python."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs, read_drill
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.request import run_trial
from splitbrain.runner.specify import make_spec


@pytest.mark.parametrize(
    ("flag", "value"),
    [("--time-limit", "0"), ("--nemesis-interval", "-1"), ("--rate", "inf"), ("--rate", "-1")],
)
def test_range_error_names_the_setting_as_the_user_wrote_it(
    flag: str, value: str, invoke: Callable[..., Any], tmp_path: Path
) -> None:
    result = invoke("run", "register", "--on", "sim", flag, value)
    assert result.exit_code == 2
    assert f"invalid value {value} for {flag}: expected a number " in result.stderr
    name = flag.removeprefix("--").replace("-", "_")
    with pytest.raises(
        RequestError, match=f"^invalid value {float(value)} for {name}: expected a number "
    ):
        run_trial({"workload": "register", name: float(value)}, store=tmp_path, seed=1)


def test_omitted_settings_have_the_spec_defaults(tmp_path: Path) -> None:
    file = tmp_path / "some.toml"
    file.write_text(
        '[[scenario]]\nname = "a"\nworkload = "register"\noptions = {check = "none"}'
    )
    (scenario,) = read_drill(file, Catalogs()).scenarios
    settings = {"workload": "register", "options": {"check": "none"}, "seed": 1}
    spec = TestSpec(workload="register", options={"check": "none"}, seed=1)
    assert scenario.spec == make_spec(settings, catalogs.builtin()) == spec


@pytest.mark.parametrize(
    ("name", "value", "other", "test"),
    [
        ("check", "replicas", "none", "register --on sim"),
        ("level", "serializable", "read-committed", "append --on sim"),
        ("endpoints", "redis://127.0.0.1:1", "redis://127.0.0.1:2", "register --system redis"),
    ],
)
def test_a_flag_must_agree_with_its_option(name, value, other, test, invoke):
    command = ("run", *test.split(), "--dry-run", "-o", f"{name}={value}")
    assert invoke(*command, f"--{name}", value).exit_code == 0
    result = invoke(*command, f"--{name}", other)
    assert result.exit_code == 2
    assert f"--{name} conflicts with the option {name}" in result.output


def test_a_failover_time_without_effect_is_rejected(invoke):
    result = invoke("run", "register", "--on=sim", "--nodes=1", "-o", "failover-seconds=2")
    assert result.exit_code == 2
    assert "at least three nodes" in result.output
