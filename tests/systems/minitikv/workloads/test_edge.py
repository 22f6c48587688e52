"""Tests of the ``edge`` workload: correct proxies are valid under faults, and buggy ones are not."""

from __future__ import annotations

from functools import partial
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.verdict import Result
from splitbrain.cluster.edge.core import Answer, Batch, Keys, deliver, number_key
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Definite
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.workloads.edge import edge
from tests.runs import record_run

CATALOG = catalogs.builtin()


def run_and_check(spec: TestSpec, deliver_: Any = deliver) -> Result:
    workloads = {"edge": partial(edge, deliver=deliver_)}
    catalog = msgspec.structs.replace(CATALOG, workloads=workloads)
    test = resolve(spec, catalog)
    history = record_run(test).history()
    return evaluate_run(catalogs.parts_of(test.spec, catalog), history)


class NumberOutsideTransaction:
    """A transaction's keys, except that the last write's number is stored outside the transaction."""

    def __init__(self, keys: Keys, numbers: dict[str, bytes], prefix: str) -> None:
        self._keys = keys
        self._numbers = numbers
        self._prefix = prefix

    async def get(self, key: str) -> bytes | None:
        return (
            self._numbers.get(key)
            if key.startswith(self._prefix)
            else await self._keys.get(key)
        )

    async def put(self, key: str, value: bytes) -> None:
        if key.startswith(self._prefix):
            self._numbers[key] = value
        else:
            await self._keys.put(key, value)

    async def delete(self, key: str) -> None:
        await self._keys.delete(key)


def outside_the_transaction() -> Any:
    numbers: dict[str, bytes] = {}

    async def wrong(keys: Keys, batch: Batch) -> Answer:
        prefix = number_key("")
        return await deliver(NumberOutsideTransaction(keys, numbers, prefix), batch)

    return wrong


async def without_a_number(keys: Keys, batch: Batch) -> Answer:
    return await deliver(NumberOutsideTransaction(keys, {}, number_key("")), batch)


SHORT = TestSpec(workload="edge", substrate="sim", seed=3, time_limit_s=10.0)


def test_proxies_are_valid_under_link_and_store_faults() -> None:
    spec = msgspec.structs.replace(SHORT, nemesis=("kill", "partition"), time_limit_s=15.0)
    result = run_and_check(spec)
    assert result.verdict == "valid", result.summary
    assert result.checkers["edge"].stats["acknowledged"] > 500


@pytest.mark.parametrize(
    ("wrong", "kind"),
    [(outside_the_transaction(), "lost-element"), (without_a_number, "duplicate-element")],
)
def test_write_number_stored_outside_the_transaction_is_detected(wrong: Any, kind: str) -> None:
    result = run_and_check(SHORT, wrong)
    assert result.verdict == "invalid"
    assert kind in {anomaly.kind for anomaly in result.checkers["edge"].anomalies}


def test_harness_lets_a_final_read_wait_for_a_slow_delivery() -> None:
    async def never(keys: Keys, batch: Batch) -> Answer:
        raise Definite("unavailable")

    options = {"op-timeout": 1.0, "require-recovery": True, "recovery-seconds": 5, "keys": 2}
    result = run_and_check(
        msgspec.structs.replace(SHORT, time_limit_s=1.0, options=options), never
    )
    assert result.checkers["edge"].reason == "unread"
    assert not [p for p in result.checkers["earned"].stats["problems"] if "no-answer" in p]


@pytest.mark.deep
def test_five_hundred_proxies_with_links_up_a_third_of_the_time_lose_nothing() -> None:
    options = {
        "keys": 500,
        "key-life": 1_000_000,  # no key is retired
        "read-share": 0.02,
        "restart-share": 0.001,
        "link-share": 0.3,
        "link-period-s": 25.0,
        "gather-s": 5.0,
        "check-seconds": 1000.0,
    }
    result = run_and_check(
        msgspec.structs.replace(SHORT, rate_hz=525.0, time_limit_s=50.0, options=options)
    )
    assert result.verdict == "valid", result.summary
    stats = result.checkers["edge"].stats
    assert stats["devices"] == 500
    assert stats["acknowledged"] >= 24_000
