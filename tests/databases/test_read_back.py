"""The settings that splitbrain gives a server are compared with those that it reports."""

from __future__ import annotations

import pytest

from splitbrain.contracts.variation import OnlyIf, setting_options, setting_text
from splitbrain.runner.catalog import builtin
from splitbrain.systems.read_back import Setting
from tests.databases.test_launch import SHORT, installed, wrap

pytestmark = pytest.mark.processes

_SLOW = ("mariadb", "oracle-mysql", "mongodb", "rabbitmq", "zookeeper", "valkey")


@pytest.mark.parametrize(
    "name",
    [
        "postgres",
        "redis",
        *(pytest.param(each, marks=pytest.mark.deep) for each in ("etcd", "nats", *_SLOW)),
    ],
)
def test_values_of_hunts_are_reported_as_applied(name, invoke, caplog, monkeypatch):
    system, compared, is_applied = builtin().systems[name], [], Setting.is_applied
    installed(next(iter(system.server.requires)))
    monkeypatch.setattr(Setting, "is_applied", lambda s: compared.append(s) or is_applied(s))
    flags = ["-o", "ready-seconds=100", "-o", "op-timeout=5"]
    for key, values in zip(
        setting_options(system.variations), system.variations.settings.values(), strict=True
    ):
        if "group-replication" not in key:
            first, *_ = values.values if isinstance(values, OnlyIf) else values
            flags += ["-o", f"{key}={setting_text(first)}"]
    workload = "register" if "kv" in system.vocabularies else "queue"
    result = invoke("run", workload, "--system", name, *SHORT, *flags)
    assert result.exit_code == 0, result.output
    assert "splitbrain: warning" not in caplog.text
    assert len(compared) > 1


def test_adjusted_value_causes_a_warning(tool):
    installed("redis-server")
    result = tool.call("run", "register", "--system", "redis", *SHORT, "-o", "redis.hz=9000")
    assert result.returncode == 0, result.stderr
    for text in (result.stderr, (tool.run_directory() / "events.jsonl").read_text()):
        assert "hz=9000, but uses 500" in text


def test_overridden_guarantee_stops_the_run(invoke, tmp_path):
    wrap(tmp_path / "bin", "redis-server", after="--appendfsync no")
    flags = ("-o", "appendfsync=always", "-o", "binaries=bin")
    result = invoke("run", "register", "--system", "redis", *SHORT, *flags)
    assert result.exit_code == 4
    assert "appendfsync=always, but uses no" in result.stderr
