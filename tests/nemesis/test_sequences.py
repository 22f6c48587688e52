"""Fault sequences find their bugs, spare correct systems, and count only if they really happened."""

from __future__ import annotations

import re
import runpy
from collections import Counter
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.checkers.bands import fault_bands
from splitbrain.checkers.first_write import is_read
from splitbrain.checkers.runs.plays import NO_NEW_CALL, plays
from splitbrain.cluster.store.peer import Peer
from splitbrain.errors import HarnessError, RequestError, Unsupported
from splitbrain.harness import driver
from splitbrain.harness.load_gate import LoadGate
from splitbrain.harness.observers.invariants import Invariants
from splitbrain.nemesis.faults.nodes import PowerLoss
from splitbrain.runner.catalog import builtin
from splitbrain.systems.minitikv import system as minitikv

ROOT = Path(__file__).parents[2]
PLUGIN = """
import splitbrain as sb

@sb.sequence(needs=("crash", "partition"))
async def script(play):
    {}

FAULT_SEQUENCES = {{"script": script}}
"""


def play(sequences, workload="kv", options=(), **settings):
    defaults = {"on": "sim", "nodes": 3, "concurrency": 30, "seed": 1, "time_limit": 600}
    options = {"sequence-rounds": 1, **dict(options)}
    settings = {**defaults, "results_dir": None, **settings}
    return sb.run(workload, sequences=sequences, options=options, **settings)


@pytest.fixture
def script(tmp_path):
    def run(*lines, **settings):
        (tmp_path / "own.py").write_text(PLUGIN.format("\n    ".join(lines)))
        return play("script", load=tmp_path / "own.py", **settings)

    return run


@pytest.mark.deep
def test_every_sequence_completes_on_correct_minitikv():
    sequences = builtin().sequences.items()
    result = play(
        [name for name, each in sequences if not (each.leaderless or each.counts_resources)]
    )
    assert result.valid, result.result.summary


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["kv", "set", "append", "bank"])
@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_later_variants_raise_no_false_alarm(workload, nodes):
    result = play("all", workload, {"sequence-variant": nodes}, nodes=nodes, seed=nodes)
    assert result.valid, result.result.summary


@pytest.mark.parametrize(
    ("sequence", "bug", "options"),
    [
        ("expired-lease", "read-index-no-quorum", {}),
        ("forgetful-voter", "vote-not-durable", {}),
        ("rival-leaders", "commit-old-term", {"entries-per-append": 1, "inflight": 1}),
        ("uninformed-successor", "read-index-before-noop", {}),
        ("unanswered-writes", "cas-retry", {}),
        ("interrupted-forwarding", "cas-retry", {}),
    ],
)
def test_sequence_finds_its_bug_without_internal_invariants(
    monkeypatch, sequence, bug, options
):
    monkeypatch.setattr(Invariants, "poll", lambda _: None)
    monkeypatch.setattr(minitikv, "drawn_knobs", lambda _: {})
    assert play(sequence, bugs=bug, options={**options, "sequence-rounds": 3}).invalid


def test_an_outdated_candidate_gets_its_election():
    plugin = ROOT / "benchmarks" / "plugins" / "consensus_bugs.py"
    options = {"sequence-rounds": 4, "outside": True}
    assert play(
        "outdated-candidate", load=plugin, bugs="longest-log-wins", options=options
    ).invalid


def test_a_restored_successor_reveals_a_snapshot_that_was_not_applied(monkeypatch):
    install = Peer._install_snapshot

    def keep_old_state(peer, snapshot):
        old_state = peer.view.state.snapshot()
        install(peer, snapshot)
        peer.view.state.restore(old_state)

    monkeypatch.setattr(Peer, "_install_snapshot", keep_old_state)
    monkeypatch.setattr(minitikv, "drawn_knobs", lambda _: {})
    options = {"snapshot-every": 10, "snapshot-tail": 0, "outside": True}
    assert play("restored-successor", options=options).invalid


def test_on_real_nodes_the_keys_are_chosen_to_reveal_a_lost_write(monkeypatch, script):
    def real_gate(nodes, answers, is_simulated):
        return LoadGate(nodes, answers, is_simulated=False)

    monkeypatch.setattr(driver, "LoadGate", real_gate)
    steps = (
        'await play.reads("n2", count=6)',
        'await play.isolate("n1")',
        'await play.burst(10, "n1", of="writes")',
    )
    history = script(*steps).history
    (played,) = plays(history)
    ops = [op for op in history if op.type == "invoke" and op.process >= 0]
    ops = [op for op in ops if played.begin_ns <= op.time_ns <= played.end_ns]
    assert len({op.key for op in ops[:6]}) == 6
    written = Counter(op.key for op in ops if op.node == "n1")
    assert max(written.values()) >= 8


def test_traffic_continues_on_every_node_while_steps_direct_the_other_clients(script):
    steps = ('await play.reads("n1", count=100)', "await play.sleep(3)")
    history = script(*steps, options={"sequence-traffic": True}).history
    (played,) = plays(history)
    ops = [
        op
        for op in history
        if op.type == "invoke" and op.process >= 0
        if played.begin_ns <= op.time_ns < played.end_ns
    ]
    directed = [op for op in ops if op.process // 3 % 2 == 0]
    assert {(op.node, is_read(op)) for op in directed} == {("n1", True)}
    assert len(directed) >= 100
    steps_end = directed[-1].index
    for is_during_step in (True, False):
        writes = [
            op for op in ops if not is_read(op) and (op.index < steps_end) == is_during_step
        ]
        assert {op.node for op in writes} == {"n1", "n2", "n3"}
    with pytest.raises(sb.RequestError, match="raise --concurrency to 6"):
        script(*steps, options={"sequence-traffic": True}, concurrency=5)


def test_clients_work_only_as_directed_and_proofs_do_not_delay_steps(script):
    result = script(
        "await play.isolate('n1')",
        "await play.burst(7, 'n2', of='reads')",
        "await play.sleep(5)",
    )
    (record,) = plays(result.history)
    during = [op for op in result.history if record.begin_ns < op.time_ns < record.end_ns]
    invoked = [op for op in during if op.type == "invoke"]
    (proof,) = (op for op in during if op.f == "start-partition" and "proof" in op.value)
    assert len(invoked) in (6, 7)  # the first may share its instant with the start of the play
    assert {op.node for op in invoked} == {"n2"}
    assert {op.f for op in invoked} == {"read"}
    assert invoked[-1].index < proof.index
    assert all(each["effective"] for each in proof.value["proof"])


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (["await play.crash('n1', 'n2')", "await play.writes(1)"], "too few writes"),
        (["await play.leader(besides=await play.leader())"], "no other node became the leader"),
        (["await play.crash('n1')"], "injected no partition fault"),
        (
            ["try: await play.leader(besides=play.nodes)", "except Exception: pass"],
            "no other node",
        ),
        (["await play.crash('n1')", "await play.sleep(1000)"], "ended before the sequence did"),
    ],
)
def test_play_that_misses_its_state_is_unknown_and_healed(script, lines, problem):
    result = script(*lines, time_limit=20)
    assert result.unknown
    assert problem in result.result.summary
    assert all(band.end_ns for band in fault_bands(result.history))


def test_play_whose_fault_does_nothing_is_unknown(monkeypatch):
    async def do_nothing(*_):
        pass

    monkeypatch.setattr(PowerLoss, "_take_down", do_nothing)
    assert "its power fault had no confirmed effect" in play("blackout").result.summary


def test_sequences_stay_within_a_minority(monkeypatch, script):
    model = {sb.Fault.KILL: sb.Limit(nodes="minority"), sb.Fault.PARTITION: sb.Limit()}
    monkeypatch.setattr(minitikv.MinitikvSystem, "faults", sb.FaultModel(model))
    with pytest.raises(Unsupported, match="stops a majority"):
        play("blackout")
    result = script("await play.crash(play.nodes)")
    assert "only on a minority" in result.result.summary
    assert [band.fault for band in fault_bands(result.history)] == ["kill"]


def test_mistakes_are_rejected(script):
    with pytest.raises(HarnessError, match="must list it in needs or uses"):
        script("await play.inject('pause', 'n1')")
    with pytest.raises(HarnessError, match=r"calls play\.writes without await"):
        script("await play.crash('n1')", "play.writes(3)")
    with pytest.raises(
        HarnessError,
        match="cannot inject partition: unknown parameter 'shap'; did you mean shape",
    ):
        script("await play.inject('partition', shap='halves')")
    with pytest.raises(Unsupported, match="not in --nemesis"):
        play("blackout", nemesis="partition")
    with pytest.raises(RequestError, match="cannot be used with --sequence"):
        play("blackout", nemesis_interval=1)


def test_documented_sequence_runs(tmp_path):
    guide = (ROOT / "docs/guides/faults.md").read_text()
    (tmp_path / "own.py").write_text(re.findall(r"```python\n(.*?)```", guide, re.DOTALL)[0])
    assert play("restarted-old-leader", load=tmp_path / "own.py").valid


@pytest.mark.processes
@pytest.mark.parametrize("on", ["sim", pytest.param("local", marks=pytest.mark.deep)])
@pytest.mark.parametrize("bug", ["fixed", "non-atomic-rewrite"])
def test_crash_points_find_a_log_that_is_rewritten_in_place(tmp_path, on, bug):
    runpy.run_path(str(ROOT / "benchmarks/planted_bugs.py"))["write_service"](bug, tmp_path)
    result = play(
        "crash-during-recovery",
        options={"sequence-rounds": 3},
        system="replicated-register",
        load=tmp_path / "replicated_register.py",
        on=on,
        concurrency=6,
        results_dir=tmp_path,
    )
    assert result.verdict == ("valid" if bug == "fixed" else "invalid"), result.sentence
    points = [
        it for each in plays(result.history) for it in each.crash_points if it != NO_NEW_CALL
    ]
    assert points[0] == points[1] not in points[2:]  # once with a kill, once with a power loss


def test_a_fault_with_a_size_limit_is_not_used(monkeypatch):
    model = {sb.Fault.KILL: sb.Limit(), sb.Fault.CLOCK_JUMP: sb.Limit(size=0.1)}
    monkeypatch.setattr(minitikv.MinitikvSystem, "faults", sb.FaultModel(model))
    with pytest.raises(Unsupported, match="only up to a certain size"):
        play("clock-rollback")
