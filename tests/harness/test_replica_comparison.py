"""The comparison of replicas through a plugin's local reads."""

import random

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.runs.replica_comparison import ComparisonRecord, Round
from splitbrain.harness.observers import replicas
from splitbrain.runner.catalog import builtin
from splitbrain.systems import replica_readers
from tests.runs import run_stored


class Client:
    """``view`` returns the part of the log that the client's reads see."""

    def __init__(self, log, view):
        self.log, self.view = log, view

    async def get(self, key):
        return dict(self.view(self.log)).get(key)

    async def put(self, key, value):
        self.log.append((key, value))


def run(tmp_path, view_of_n2, *, has_leader=True, sharded=False):
    class Leaderless(sb.Deployment):
        def __init__(self):
            self.log, self.is_local = [], sb.reads_own_node(self.spec)

        async def is_ready(self, node):
            return True

        async def open_session(self, node, vocabulary):
            return Client(self.log, view_of_n2 if self.is_local and node == "n2" else list)

    class Led(Leaderless):
        async def leaders(self):
            return ["n1"]

    class Store(sb.SystemUnderTest):
        Deployment = Led if has_leader else Leaderless
        server = sb.Server(sharded=sharded)

        def program(self, spec, node, links):
            return sb.Program(name="store", argv=("sleep", "600"))

    spec = sb.TestSpec(
        workload="register",
        system="store",
        substrate="local",
        nodes=("n1", "n2", "n3"),
        concurrency=3,
        rate_hz=500,
        time_limit_s=0.2,
        seed=1,
        options={"strict-nodes": True, "catch-up-seconds": 0.1, "keys": 1},
    )
    return run_stored(spec, replace(builtin(), systems={"store": Store}), tmp_path)


def without_early_writes(log):
    """The node has missed key 0, but receives all writes once the comparison has begun."""
    barriers = [
        position for position, (key, value) in enumerate(log) if value == 1 and key != "0"
    ]
    start = barriers[-1] if barriers else len(log)
    return without_key(log[:start]) + log[start:]


def without_key(log):
    return [entry for entry in log if entry[0] != "0"]


@pytest.mark.processes
def test_damage_that_no_client_read_is_found(tmp_path):
    (anomaly,) = run(tmp_path, without_early_writes).result.evidence
    assert (anomaly.kind, anomaly.picture["node"]) == ("replica-divergence", "n2")


@pytest.mark.processes
@pytest.mark.parametrize(
    ("view", "system", "note"),
    [
        (lambda log: log[:-1], {}, "n2: Definite: lagging"),
        (without_key, {}, "may cache or shard"),
        (without_key, {"has_leader": False}, "without a leader"),
        (without_key, {"sharded": True}, "sharded"),
    ],
)
def test_a_permitted_difference_is_only_stated(view, system, note, tmp_path, monkeypatch):
    monkeypatch.setattr(replicas, "_UNREADABLE_WAIT_S", 0.3)
    monkeypatch.setattr(replica_readers, "_BARRIER_POLLS", 1)
    finished = run(tmp_path, view, **system)
    assert finished.valid, str(finished)
    assert note in " ".join(unchecked(finished.result))


def test_only_an_unchanged_difference_is_a_divergence():
    stream = random.Random(1)
    states = [{}, {"k": {"n1": "1", "n2": None}}, {"k": {"n1": "1", "n2": "2"}}]
    for _ in range(500):
        times = sorted(stream.sample(range(12), stream.randrange(7)))
        seen = stream.choices(states, (1, 1, 6), k=len(times))
        rounds = [
            Round(time_ns=time * 10**9, differences=state)
            for time, state in zip(times, seen, strict=True)
        ]
        expected = any(
            times[-1] - times[first] >= 5 and all(s and s == seen[-1] for s in seen[first:])
            for first in range(len(times) - 2)
        )
        assert bool(ComparisonRecord(nodes=2, stable_s=5, rounds=rounds).diverged()) == expected
