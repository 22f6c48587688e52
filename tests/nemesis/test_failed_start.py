"""A fault whose start fails is recorded as such, and its stop does not abort the run."""

import pytest

from splitbrain.nemesis.base import FaultContext
from splitbrain.runner import catalog
from splitbrain.runner.specify import make_spec
from tests.runs import run_in_memory


@pytest.mark.parametrize("fault", ["kill", "pause", "clock", "disk-slow"])
def test_a_start_that_fails_before_its_roles_are_resolved(monkeypatch, fault):
    async def fail(*_):
        raise ConnectionError("no response")

    monkeypatch.setattr(FaultContext, "query_leaders", fail)
    settings = {"workload": "register", "on": "sim", "seed": 1, "rate": 10, "time_limit": 3}
    settings |= {"nemesis": fault, "nemesis_interval": 0.5}
    finished = run_in_memory(make_spec(settings, catalog.builtin()), catalog.builtin())
    assert any("no response" in (op.error or "") for op in finished.history)
    assert finished.verdict == "unknown", str(finished)
