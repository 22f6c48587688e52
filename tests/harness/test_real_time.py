"""Tight intervals, garbage collection and saturation, which concern only runs in real time."""

import asyncio
import gc
import itertools
import time
import weakref

import msgspec
import pytest

from splitbrain.checkers.runs.saturation import Saturation, saturation_of
from splitbrain.checkers.verdict import VALID, Result
from splitbrain.errors import HarnessError
from splitbrain.harness import saturation
from splitbrain.harness.garbage import short_collections
from splitbrain.harness.generator import repeat
from splitbrain.harness.saturation import SaturationMeter
from splitbrain.results.verdict_text import verdict_text
from tests.harness.conftest import ToyClient, ToyKv
from tests.harness.test_driver import check_well_formed

MILLISECOND = 10**6


def test_intervals_enclose_only_the_call_and_few_overlap_on_a_fast_server(toy):
    run = toy(substrate="local", concurrency=50, rate_hz=0, time_limit_s=60)
    recorded, calls = run.recorder.ops, []

    class Instant(ToyClient):
        async def open(self, node):
            return Instant(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            is_latest, began_ns = recorded[-1] == op, run.testbed.time_ns()
            await asyncio.sleep(0)  # a response takes two turns of the event loop
            await asyncio.sleep(0)
            calls.append((op, is_latest, began_ns, run.testbed.time_ns(), len(recorded)))
            return msgspec.structs.replace(op, type="ok")

    generator = repeat({"f": "read"}, times=500)
    run.workload = msgspec.structs.replace(run.workload, client=Instant, generator=generator)
    run.boot_s = 0.0
    run.run(real=True)
    check_well_formed(recorded)
    assert len(calls) >= 500
    for invocation, is_latest, began_ns, ended_ns, next_index in calls:
        completion = recorded[next_index]
        assert is_latest
        assert (completion.process, completion.type) == (invocation.process, "ok")
        assert invocation.time_ns <= began_ns <= ended_ns <= completion.time_ns
    changes = (1 if op.type == "invoke" else -1 for op in recorded if op.process >= 0)
    assert max(itertools.accumulate(changes)) <= 3


def test_all_clients_overlap_on_a_slow_server(toy):
    run = toy(substrate="local", concurrency=50, rate_hz=0, time_limit_s=0.05)
    run.run()
    assert [op.type for op in run.recorder.ops if op.process >= 0][:50] == ["invoke"] * 50


@pytest.mark.parametrize(("connect_ms", "least_ms", "most_ms"), [(20, 5, 5), (900, 700, 905)])
def test_connecting_is_outside_the_interval_unless_it_hangs(toy, connect_ms, least_ms, most_ms):
    run = toy(substrate="local", concurrency=1, rate_hz=0, time_limit_s=2)

    async def connect(node):
        await asyncio.sleep(connect_ms / 1000)
        return ToyKv(run, node)

    def fail_once(_):
        run.hooks.clear()
        raise ConnectionError

    run.system.openers["kv"], run.hooks["read"] = connect, fail_once
    run.run()
    check_well_formed(run.recorder.ops)
    invocation, completion, *_ = (op for op in run.recorder.ops if op.process == 1)
    assert least_ms <= round((completion.time_ns - invocation.time_ns) / MILLISECOND) <= most_ms


def test_request_is_not_sent_if_its_invocation_cannot_be_recorded(toy):
    run = toy(substrate="local")
    record = run.recorder.op

    def record_except_writes(op):
        if op.f == "write":
            raise OSError("no space")
        record(op)

    run.recorder.op = record_except_writes
    with pytest.raises(HarnessError, match="no space"):
        run.run()
    assert not run.data


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.fixture
def unfrozen():
    was_frozen = gc.get_freeze_count() > 2000
    gc.unfreeze()
    yield
    if was_frozen:
        gc.freeze()
    else:
        gc.unfreeze()


def test_old_objects_are_frozen_until_the_last_run_ends_and_new_cycles_are_collected(unfrozen):
    earlier_garbage = weakref.ref(Cycle())
    first, second = short_collections(), short_collections()
    first.__enter__()
    with second:
        first.__exit__(None, None, None)
        assert gc.get_freeze_count() > 2000
        new_garbage = weakref.ref(Cycle())
        gc.collect()
        assert earlier_garbage() is new_garbage() is None
    assert gc.get_freeze_count() == 0


def test_objects_that_the_program_froze_stay_frozen(unfrozen):
    gc.freeze()
    with short_collections():
        pass
    assert gc.get_freeze_count() > 2000


@pytest.mark.parametrize(
    ("period", "count", "expected"),
    [
        ((0.0502, 0.049), 100, (1.0, 200_000, "its CPU time limited the load")),
        (
            (0.055, 0.0055),
            40,
            (0.42, 4_000_000, "the process used only 10% of a core meanwhile"),
        ),
        ((0.054, 0.053), 20, None),
        ((0.0512, 0.030), 100, None),
    ],
)
def test_saturation_needs_a_busy_or_delayed_quarter_of_the_run(period, count, expected):
    meter = SaturationMeter()
    for period_s, cpu_s in [period] * count + [(0.051, 0.001)] * (100 - count):
        meter.add(period_s, cpu_s)
    result = meter.result()
    if expected is None:
        assert result is None
    else:
        cause = result.advice_text().partition(";")[0]
        assert (result.time_share, result.mean_delay_ns, cause) == expected


def test_a_client_that_blocks_the_loop_is_noted_in_the_history_and_the_verdict(
    toy, monkeypatch
):
    monkeypatch.setattr(saturation, "_REPORTED_S", 0.01)
    run = toy(substrate="local", rate_hz=0, time_limit_s=0.5)
    run.boot_s = 0.0
    run.hooks["read"] = run.hooks["write"] = lambda _: time.sleep(0.02)
    run.run(real=True)
    history = run.recorder.history()
    assert isinstance(saturation_of(history), Saturation)
    text = str(verdict_text(Result(verdict=VALID, summary="no anomaly"), history))
    assert text.startswith("VALID")
    assert "splitbrain's own process lagged" in text
    assert "lagged" not in str(verdict_text(Result(verdict="invalid", summary="lost"), history))
