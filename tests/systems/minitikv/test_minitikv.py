"""Tests of minitikv's explanations of anomalies, and of ``requests=varied``."""

from __future__ import annotations

from collections import Counter

import pytest

from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.client.txn import Transaction
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog
from splitbrain.systems.minitikv.system import MinitikvSystem
from tests.runs import run_in_memory


def test_lost_update_is_explained_only_by_pessimistic_reads_without_locks() -> None:
    def explanation(kind: str, **options: str | bool) -> str:
        dashed_options = {name.replace("_", "-"): value for name, value in options.items()}
        return MinitikvSystem().explain(
            TestSpec(workload="append", options=dashed_options), kind
        )

    assert "locking-reads=false" in explanation(
        "lost-update", txn_mode="pessimistic", locking_reads=False
    )
    assert not explanation("lost-update", txn_mode="pessimistic")
    assert not explanation("lost-update", locking_reads=False)
    assert not explanation("lost-write", txn_mode="pessimistic", locking_reads=False)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "client", "requests"),
    [
        ("kv", RawClient, {"get", "scan", "batch_get", "batch_put", "batch_delete"}),
        ("mix", Transaction, {"get", "scan", "batch_get", "lock"}),
    ],
)
def test_varied_requests_have_the_same_effects(workload, client, requests, monkeypatch) -> None:
    """Batches also read other keys, and those reads are checked as well."""
    counts: Counter[str] = Counter()

    def count(name: str) -> None:
        method = getattr(client, name)

        def counted(self, *args, **more):
            counts[name] += 1
            return method(self, *args, **more)

        monkeypatch.setattr(client, name, counted)

    for name in requests:
        count(name)
    options = {"requests": "varied", "txn-mode": "both", "regions": 3}
    if workload == "kv":
        options = {"requests": "varied", "pd": "beside", "regions": 3}
    spec = TestSpec(workload=workload, substrate="sim", time_limit_s=10, options=options)
    run = run_in_memory(spec, catalog.builtin())
    assert run.result.verdict == "valid", run.result.summary
    assert min(counts[name] for name in requests) > 20


def test_a_varied_read_is_not_fooled_by_a_scan_that_reaches_its_limit() -> None:
    """Keys are ordered as text, so hundreds of them lie between "10" and "9"."""
    options = {"requests": "varied", "ops-per-key-min": 2, "ops-per-key-max": 4}
    spec = TestSpec(
        workload="kv", substrate="sim", time_limit_s=5, rate_hz=400, options=options
    )
    run = run_in_memory(spec, catalog.builtin())
    assert run.result.verdict == "valid", run.result.summary
