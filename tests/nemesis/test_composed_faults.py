"""Composed faults expose bugs from outside, and stay within the fault model."""

from __future__ import annotations

from itertools import pairwise

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import fault_bands
from splitbrain.checkers.runs.plays import plays
from splitbrain.env.random import Random
from splitbrain.nemesis.sequences.compositions import FAULTS, draw_composition
from splitbrain.runner.catalog import builtin
from splitbrain.systems.minitikv.running import RunningMinitikv
from splitbrain.systems.minitikv.system import MinitikvSystem

OPTIONS = {"scale": 0.2, "route": "always", "op-timeout": 0.45, "call-timeout": 0.4, "keys": 2}


def play(sequences="composed-faults", rounds=2, options=(), nodes=3, **settings):
    options = {**OPTIONS, "outside": True, "sequence-rounds": rounds, **dict(options)}
    defaults = {"on": "sim", "seed": 1, "time_limit": 600, "concurrency": 6 * nodes}
    settings = {**defaults, "results_dir": None, "nodes": nodes, **settings}
    return sb.run("register", sequences=sequences, options=options, **settings)


def steps(result):
    return [step.text for record in plays(result.history) for step in record.steps]


def test_every_transition_meets_every_kind_of_second_fault():
    pairs = set()
    for number in range(1500):
        composition = draw_composition(Random(number).stream("play"), FAULTS, 5)
        is_unplanned = composition.transition in ("failover", "restart")
        pairs.add((composition.transition, composition.strikes[is_unplanned].outage))
    for transition in ("failover", "restart", "catch-up", "transfer", "membership"):
        assert {(transition, outage) for outage in ("isolate", "crash", "pause")} <= pairs


@pytest.mark.parametrize(
    "bug", ["read-index-no-quorum", pytest.param("vote-not-durable", marks=pytest.mark.deep)]
)
def test_bug_is_visible_from_outside(bug):
    assert any(play(bugs=bug, seed=seed).invalid for seed in range(1, 30))


@pytest.mark.parametrize("fault", ["partition", "kill", "pause"])
def test_one_fault_is_enough_and_stops_only_a_minority(monkeypatch, fault):
    model = {sb.Fault(fault): sb.Limit(nodes="all" if fault == "partition" else "minority")}
    monkeypatch.setattr(MinitikvSystem, "faults", sb.FaultModel(model))
    result = play(nemesis=fault)
    assert result.valid, result.result.summary
    assert not any(record.problem for record in plays(result.history))
    assert {band.fault for band in fault_bands(result.history)} == {fault}


@pytest.mark.parametrize(
    "sequences", [(), ("composed-faults", "rotating-quorums", "divided-writes")]
)
def test_a_limit_on_partitions_always_leaves_a_majority_connected(monkeypatch, sequences):
    model = dict.fromkeys((sb.Fault.PARTITION, sb.Fault.DELAY), sb.Limit(nodes="minority"))
    monkeypatch.setattr(MinitikvSystem, "faults", sb.FaultModel(model))
    if sequences:
        result = play(sequences, nodes=4)
    else:
        settings = {"nemesis_interval": 0.5, "time_limit": 25, "rate": 5, "results_dir": None}
        result = sb.run(
            "register", on="sim", nemesis="partition,delay", nodes=4, seed=1, **settings
        )
    assert not any(record.problem for record in plays(result.history))
    bands = fault_bands(result.history)
    assert all(len(band.value["targets"]) == 1 for band in bands if band.fault == "delay")
    partitions = [band for band in bands if band.fault == "partition"]
    assert len(partitions) > 5
    for band in partitions:
        active = [
            other for other in partitions if other.begin_ns <= band.begin_ns < other.end_ns
        ]
        links = [set(link) for other in active for link in other.value["parameters"]["cut"]]
        assert not links or set.intersection(*links)  # one node is an end of every cut link


def test_a_node_that_is_starting_counts_toward_the_minority(monkeypatch):
    startup_ns, first_probes_ns = 10**9, {}

    async def accepts_clients(running, node):
        testbed = running._testbed
        state, now_ns = testbed.node(node).state(), testbed.time_ns()
        is_first_start = not any(name == node for name, _ in first_probes_ns)
        began_ns = -startup_ns if is_first_start else now_ns
        return (
            now_ns
            >= first_probes_ns.setdefault((node, state.incarnation), began_ns) + startup_ns
        )

    model = sb.FaultModel({sb.Fault.KILL: sb.Limit(nodes="minority")})
    monkeypatch.setattr(MinitikvSystem, "faults", model)
    monkeypatch.setattr(RunningMinitikv, "accepts_clients", accepts_clients)
    settings = {"on": "sim", "nodes": 3, "seed": 1, "rate": 5, "results_dir": None}
    settings |= {"nemesis_interval": 0.5, "time_limit": 10, "options": {"rotation": "storm"}}
    kills = fault_bands(sb.run("register", nemesis="kill", **settings).history)
    assert len(kills) > 3
    assert all(later.begin_ns - kill.begin_ns >= startup_ns for kill, later in pairwise(kills))


def test_no_leader_is_named_if_the_system_reports_none(monkeypatch):
    async def no_primaries(_):
        return ()

    monkeypatch.setattr(RunningMinitikv, "primaries", no_primaries)
    sequences = ["composed-faults", "deposed-leader"]
    sequences += [name for name, sequence in builtin().sequences.items() if sequence.leaderless]
    result = play(sequences, 1)
    assert result.valid, result.result.summary
    assert not [text for text in steps(result) if "leader" in text]
    # The system has a leader all the same, and one of three variants isolates it.
    options = {"election-timeouts": "n1=1,n2=1.1,n3=3"}
    assert play("deposed-leader", 3, options, bugs="local-leader-read").invalid


@pytest.mark.deep
@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_correct_minitikv_is_valid(nodes):
    result = play(rounds=20, nodes=nodes, seed=nodes, options={"lease-reads": nodes % 2 == 1})
    assert result.valid, result.result.summary
