"""Tests of ``--check replicas`` in complete simulated runs."""

from __future__ import annotations

import itertools

import msgspec
import pytest

from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.types import MessageKind, Role
from splitbrain.cluster.storage.commands import DONE
from splitbrain.cluster.store.peer import Peer
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, Unsupported
from splitbrain.harness.generator import invocations
from splitbrain.runner.catalog import builtin
from splitbrain.runner.request import run_trial
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.system import MinitikvSystem
from splitbrain.systems.minitikv.workloads.replicas import FinalComparison
from tests.runs import run_in_memory

CHECK = {"check": "replicas"}


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["set", "bank"])
def test_replicas_are_equal_after_faults(tmp_path, workload: str) -> None:
    trial = run_trial(
        {
            "workload": workload,
            "nemesis": "kill,partition",
            "time_limit": 8.0,
            "options": CHECK,
        },
        store=tmp_path,
        seed=3,
    )
    check = trial.result.checkers["replicas"]
    assert (trial.kinds, check.verdict) == (frozenset(), "valid"), trial
    assert check.stats["compared"] >= 3
    assert check.stats["skipped"] == 0
    assert check.stats["keys"] > 0
    client_ops = [op for op in trial.history if op.type == "invoke" and op.process >= 0]
    assert client_ops[-1].f == "replicas"


def test_divergent_replica_is_detected_although_no_client_reads_it(
    tmp_path, monkeypatch
) -> None:
    """A follower skips every twentieth write, and no client reads from it."""
    execute, count = Peer._execute, itertools.count(1)

    def forgetful(self, command):
        lags = self.config.node == "n5" and self.raft.role is not Role.LEADER
        return DONE if lags and not next(count) % 20 else execute(self, command)

    monkeypatch.setattr(Peer, "_execute", forgetful)
    trial = run_trial(
        {"workload": "register", "time_limit": 4.0, "options": CHECK}, store=tmp_path, seed=5
    )
    anomaly = next(each for each in trial.anomalies if each.kind == "replica-divergence")
    assert anomaly.key is not None
    assert len({*anomaly.picture["diff"][0]["held"].values()}) == 2


@pytest.mark.parametrize("required", [False, True])
def test_replica_that_never_catches_up_fails_require_recovery(
    monkeypatch, required: bool
) -> None:
    """Clients are still served by the other replicas."""
    step, count = Raft.step, itertools.count()

    def lagging(self, message, now_ns):
        appends = self.node == "n3" and message.kind is MessageKind.APPEND
        if not appends or next(count) < 20:
            step(self, message, now_ns)

    monkeypatch.setattr(Raft, "step", lagging)
    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=3.0, seed=1,
        options={**CHECK, "require-recovery": required, "recovery-seconds": 10},
        concurrency=3, rate_hz=20,
    )  # fmt: skip
    run = run_in_memory(spec, builtin())
    assert run.result.reason == ("not-recovered" if required else None)
    assert ("region 1 still has lagging replicas on n3" in run.result.summary) == required


@pytest.mark.parametrize(("every_s", "detected"), [(0.0, False), (0.2, True)])
def test_transient_difference_is_detected_by_periodic_comparison(
    monkeypatch, every_s: float, detected: bool
) -> None:
    """A follower misses some consecutive writes, which later ones overwrite."""
    execute, count = Peer._execute, itertools.count(1)

    def forgetful(self, command):
        lags = self.config.node == "n3" and self.raft.role is not Role.LEADER
        return DONE if lags and next(count) in range(100, 150) else execute(self, command)

    monkeypatch.setattr(Peer, "_execute", forgetful)
    spec = TestSpec(
        workload="register",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        time_limit_s=6.0,
        options={
            **CHECK,
            "compare-every-s": every_s,
            "ops-per-key-min": 10_000,
            "ops-per-key-max": 10_000,
        },
    )
    assert ("replica-divergence" in run_in_memory(spec, builtin()).kinds) == detected


def test_final_comparison_is_attempted_at_most_three_times() -> None:
    ops = invocations(FinalComparison(first=None), seed=1)
    assert [op.f for op in ops] == ["replicas"] * 3  # replies without a value are incomplete


def test_unsupported_system_and_unknown_check_are_rejected() -> None:
    class Other(MinitikvSystem):
        name = "other"
        checks = frozenset[str]()

    catalog = msgspec.structs.replace(builtin(), systems={"other": Other})
    spec = TestSpec(workload="register", system="other", substrate="sim", options=CHECK)
    with pytest.raises(Unsupported, match="other does not support --check replicas"):
        resolve(spec, catalog)
    wrong = TestSpec(workload="register", substrate="sim", options={"check": "replica"})
    with pytest.raises(RequestError, match="replicas"):
        resolve(wrong, builtin())
