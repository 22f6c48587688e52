"""A substrate with its own health checks and failovers needs nothing from the driver."""

import pytest
from msgspec.structs import replace

import splitbrain
from splitbrain.harness import driver
from splitbrain.harness.observers.failovers import Failovers
from splitbrain.harness.observers.selection import observers_of
from splitbrain.harness.observers.testbeds import NodeEvents, Readiness
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner.catalog import builtin


class HealthChecks:
    def __init__(self):
        self.events = []

    async def await_readiness(self, is_over, *, is_last):
        self.events.append(
            Op(process=NEMESIS, type="info", f="ready", node="n1", value=is_last)
        )

    def node_events(self):
        events, self.events = self.events, []
        return events

    def require_connection(self):
        pass


@pytest.mark.parametrize("state", ["stateless", "stateful"])
def test_only_stateless_clients_are_replaced_before_the_final_phase(monkeypatch, state):
    def all_observers(run, *others):
        checks = HealthChecks()
        added = [Readiness(run, checks), NodeEvents(run, checks), Failovers(run)]
        return added + observers_of(run, *others)

    def workload(spec):
        return replace(builtin().workloads["register"](spec), client_state=state)

    monkeypatch.setattr(driver, "observers_of", all_observers)
    settings = {"nodes": 3, "nemesis": "kill", "time_limit": 5, "rate": 20, "seed": 1}
    history = splitbrain.run(workload, on="sim", results_dir=None, **settings).history

    final = next(op.index for op in history if op.value == {"phase": "final"})
    earlier = {op.process for op in history if op.index < final} - {NEMESIS}
    later = {op.process for op in history if op.index > final} - {NEMESIS}
    assert later
    assert earlier.isdisjoint(later) == (state == "stateless")
    notes = [op.value["text"] for op in history if op.f == "pod-event"]
    assert any("reconnecting" in text for text in notes) == (state == "stateful")
    waits = [(op.node, op.value) for op in history if op.f == "ready"]
    assert waits == [("n1", False), ("n1", True)]
