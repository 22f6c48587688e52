"""A valid verdict must be earned: each reason for unknown, and cases that must stay valid."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.bands import fault_bands, inside, merge
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.earned import OVERDUE, Earned, Expectation
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import bands_of

SECOND = 1_000_000_000
PROVEN = [{"target": "n1", "effective": True, "observed": "process absent"}]


class Script:
    """Builds a history one event at a time."""

    def __init__(self) -> None:
        self.ops: list[Op] = []

    def add(self, at: float, process: int, type_: str, f: str, **fields: Any) -> None:
        self.ops.append(
            Op(time_ns=int(at * SECOND), process=process, type=type_, f=f, **fields)  # type: ignore[arg-type]
        )

    def call(
        self, at: float, process: int, f: str, type_: str = "ok", error: str | None = None
    ) -> None:
        self.add(at, process, "invoke", f, key=0)
        self.add(at + 0.001, process, type_, f, key=0, value=1, error=error)

    def fault(
        self, at: float, f: str, id_: str, proof: list[Any] | None = None, **value: Any
    ) -> None:
        self.add(at, NEMESIS, "info", f, value={"id": id_, **value})
        self.add(at + 0.1, NEMESIS, "info", f, value={"id": id_, "proof": proof or [], **value})

    def healed(
        self,
        at: float,
        id_: str,
        proof: list[Any],
        stop_proof: list[Any] | None = None,
        **value: Any,
    ) -> None:
        """Add a fault that lasts half a second.  Its name is the prefix of its id."""
        fault = id_.rpartition("-")[0]
        self.fault(at, f"start-{fault}", id_, proof, **value)
        self.fault(at + 0.5, f"stop-{fault}", id_, stop_proof)

    def phase(self, at: float, name: str, **more: Any) -> None:
        self.add(at, NEMESIS, "info", "phase", value={"phase": name, **more})

    def history(self) -> History:
        return History(sorted(self.ops, key=lambda op: op.time_ns))


EXPECT = Expectation(
    functions=("read", "write"),
    faults=("kill",),
    recovery_s=3.0,
    concurrency=2,
    nodes=("n1", "n2", "n3"),
)


def good_run(*, proof: list[Any] | None = None, recovered: tuple[int, ...] = (0, 1)) -> Script:
    """Build a run with twenty successes, a proven kill, and a final success for each worker."""
    script = Script()
    script.phase(0.0, "main")
    for number in range(10):
        script.call(0.1 + number * 0.1, 0, "read")
        script.call(0.15 + number * 0.1, 1, "write")
    script.fault(
        3.0, "start-kill", "kill-1", PROVEN if proof is None else proof, targets=["n1"]
    )
    script.fault(5.0, "stop-kill", "kill-1")
    script.phase(20.0, "heal")
    script.phase(21.0, "final")
    for worker in recovered:
        script.call(21.5 + worker * 0.1, worker, "read")
    script.phase(30.0, "end")
    return script


def check_run(script: Script, expect: Expectation = EXPECT) -> Result:
    return Earned(expect).check(script.history(), {}, Budget())


def run_with_refusals(begin: float, step: float, count: int, error: str) -> Script:
    """Build a good run with ``count`` additional failed operations."""
    script = good_run()
    for number in range(count):
        script.call(begin + number * step, 0, "read", "fail", error)
    return script


def run_with_end(**fields: Any) -> Script:
    """Build a good run with a different end marker, or with none."""
    script = good_run()
    script.ops.pop()
    if fields:
        script.phase(30.0, "end", **fields)
    return script


def run_with_hung_call(fault: str = "kill") -> Script:
    """Build a good run with an operation that the harness aborted during an additional fault."""
    script = good_run()
    script.healed(3.5, f"{fault}-2", PROVEN, targets=["n1"])
    script.call(4.0, 0, "read", "info", OVERDUE)
    return script


def run_without_power() -> Script:
    script = run_with_end(silent={"n1": ["ready", "FATAL: no leader", "waiting"]})
    script.healed(6.0, "power-1", PROVEN, targets=["n1"])
    return script


def run_with_clock_jump() -> Script:
    script = good_run()
    script.fault(7.0, "start-clock-jump", "clock-jump-1", PROVEN)
    return script


ABSENT = [{"target": "n1", "effective": False, "observed": "process running"}]
CLOCK = {"faults": ("clock",), "packages": {"clock-jump": "clock", "clock-drift": "clock"}}
RUNS: dict[str, tuple[Script, dict[str, Any], str | None, str]] = {
    "good": (good_run(), {}, None, "got a response"),
    "no cas": (good_run(), {"functions": ("read", "write", "cas")}, "vacuous", "cas"),
    "no effect": (good_run(proof=ABSENT), {}, "no-effect", "process running"),
    "no proof": (good_run(proof=[{"target": "n1"}]), {}, "no-effect", "kill"),
    "never injected": (good_run(), {"faults": ("kill", "pause")}, "no-effect", "pause"),
    "any fault of a package": (run_with_clock_jump(), CLOCK, None, ""),
    "one worker stuck": (good_run(recovered=(0,)), {}, "no-progress", "worker 1"),
    "stuck before a cas succeeded": (
        good_run(recovered=(0,)), {"functions": ("read", "cas")}, "no-progress", "worker 1"
    ),
    "silent since a power loss": (run_without_power(), {}, "no-progress", "shows: FATAL: no leader"),
    "hung operation": (
        run_with_hung_call(), {"ends": True}, "no-answer", "read invoked at 4.000 s never completed"
    ),
    "hung operation when recovery is not required": (run_with_hung_call(), {}, None, ""),
    "hung operation of a paused client": (
        run_with_hung_call("client-pause"), {"ends": True}, None, ""
    ),
    "refusals": (run_with_refusals(1.5, 0.1, 5, "no-leader: n1 refused"), {}, "refused", "outside"),
    "expected failures": (
        run_with_refusals(1.5, 0.1, 5, "cas-mismatch: 3"),
        {"answers": frozenset({"cas-mismatch"})}, None, "",
    ),
    "failures during recovery": (run_with_refusals(3.2, 0.15, 30, "no-leader"), {}, None, ""),
    "no end": (run_with_end(), {}, "unfinished", "has no end"),
    "interrupted": (run_with_end(interrupted=True), {}, "unfinished", "was interrupted"),
    "failed": (
        run_with_end(error="own.py:2: NameError: nme"), {}, "unfinished", "own.py:2: NameError: nme"
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", RUNS)
def test_verdict_and_reason_of_a_run(name: str) -> None:
    script, expected, reason, expected_text = RUNS[name]
    result = check_run(script, msgspec.structs.replace(EXPECT, **expected))
    assert (result.verdict, result.reason) == ("unknown" if reason else "valid", reason)
    assert expected_text in result.summary


def test_partition_of_a_single_node_reports_that_no_link_was_cut() -> None:
    script = good_run()
    script.healed(6.0, "partition-1", [], parameters={"cut": []})
    result = check_run(script, msgspec.structs.replace(EXPECT, faults=("kill", "partition")))
    assert result.reason == "no-effect"
    assert (
        "there was no link to cut, because a partition needs at least two nodes"
        in result.summary
    )


def test_masked_injections_do_not_count() -> None:
    script = good_run()
    masked = [{"target": "n1", "masked": "pause", "observed": "n1 is paused"}]
    for number in range(5):
        script.healed(6.0 + number, f"kill-{number + 2}", masked, masked)
    result = check_run(script)
    assert result.verdict == "valid"
    assert result.stats["faults"]["kill"]["masked"] == 5


@pytest.mark.parametrize(("unproven", "reason"), [(1, None), (2, "no-effect")])
def test_at_most_a_fifth_of_injections_may_be_unproven(
    unproven: int, reason: str | None
) -> None:
    script = good_run()
    for number in range(5):
        proof = ABSENT if number < unproven else PROVEN
        script.healed(6.0 + number, f"kill-{number + 2}", proof)
    assert check_run(script).reason == reason


def test_fault_intervals_merge_and_include_recovery() -> None:
    script = Script()
    script.fault(1.0, "start-kill", "a")
    script.fault(2.0, "start-partition", "b")
    script.fault(3.0, "stop-kill", "a")
    script.fault(9.0, "start-clock-jump", "c")
    script.add(12.0, NEMESIS, "info", "heal-all")
    script.add(13.0, NEMESIS, "info", "heal-all")
    bands = fault_bands(script.history())
    ends = {band.id: band.end_ns for band in bands}
    assert ends == {
        "a": int(3.1 * SECOND),
        "b": 13 * SECOND,
        "c": int(9.1 * SECOND),
    }
    spans = merge(bands, recovery_ns=SECOND, end_ns=100 * SECOND)
    assert spans == [(1 * SECOND, 14 * SECOND)]
    assert inside(spans, 0, SECOND)
    assert not inside(spans, 0, SECOND - 1)
    assert not inside(spans, 14 * SECOND + 1, 15 * SECOND)


def test_fault_id_may_be_reused() -> None:
    script = good_run()
    script.fault(6.0, "start-kill", "kill-1", PROVEN)
    for number in range(30):
        script.call(
            3.2 + number * 0.05, 0, "read", "fail", "no-leader"
        )  # during the first kill
    script.fault(8.0, "stop-kill", "kill-1")
    bands = fault_bands(script.history())
    assert [(band.begin_ns, band.end_ns) for band in bands] == [
        (3 * SECOND, int(5.1 * SECOND)),
        (6 * SECOND, int(8.1 * SECOND)),
    ]
    result = check_run(script)
    assert result.verdict == "valid"
    assert result.stats["faults"]["kill"]["effective"] == 2


@pytest.mark.parametrize(
    ("proofs", "reason"),
    [
        ([], "no-effect"),  # never injected
        ([[]], None),  # injected, but without a proof
        ([ABSENT], "no-effect"),
        ([ABSENT, PROVEN], None),
        ([[{"target": "n1", "masked": "kill"}]], None),
    ],
)
def test_scheduled_faults_must_be_injected_and_not_disproved(
    proofs: list[list[Any]], reason: str | None
) -> None:
    script = good_run()
    for number, proof in enumerate(proofs):
        script.healed(6.0 + number, f"pause-{number}", proof)
    expect = msgspec.structs.replace(EXPECT, scheduled=("pause", "kill"))
    result = check_run(script, expect)
    assert result.reason == reason, result.summary
    assert reason is None or "scheduled pause fault" in result.summary


def test_faults_that_hit_or_isolate_the_leader_are_counted() -> None:
    script = good_run()
    script.healed(6.0, "pause-1", PROVEN, targets=["n2"], parameters={"leader": "n2"})
    one_way = {"leader": "n1", "cut": [["n1", "n2"], ["n1", "n3"]]}
    script.healed(8.0, "partition-1", PROVEN, parameters=one_way)
    stats = check_run(script).stats
    assert (stats["leader_hits"], stats["leader_cut_off"]) == (1, 1)


def test_rate_covers_the_main_phase_outside_fault_intervals() -> None:
    script = Script()
    script.phase(4.0, "main")  # the nodes took four seconds to start
    for number in range(60):
        script.call(4.05 + number * 0.1, number % 2, "read" if number % 4 else "write")
    script.fault(10.5, "start-kill", "kill-1", PROVEN, targets=["n1"])
    script.fault(12.0, "stop-kill", "kill-1")
    script.phase(20.0, "heal")
    script.call(21.0, 0, "read")
    script.phase(30.0, "end")
    stats = check_run(script).stats
    # From 4.0 to 20.0, minus 10.5 to 12.1 and 3 s of recovery.
    assert stats["seconds_outside_bands"] == pytest.approx(16.0 - 4.6)
    assert stats["rate_outside_bands"] == pytest.approx(60 / 11.4, abs=0.05)


@pytest.mark.parametrize(
    ("start", "stop", "counted"),
    [
        ([True], [], "effective"),
        ([True, None], [], "effective"),
        ([True, "pause"], [], "effective"),
        ([True, False], [True], "no_effect"),
        ([False], [True], "no_effect"),
        ([None], [True], "no_effect"),
        (["pause"], [True], "masked"),
        (["pause"], [False], "masked"),
        ([], [True], "effective"),
        ([], [False], "no_effect"),
        ([], [None], "no_effect"),
        ([], ["kill"], "masked"),
        ([], [], "no_effect"),
    ],
)
def test_observations_of_a_heal_do_not_prove_the_fault(
    start: list[Any], stop: list[Any], counted: str
) -> None:
    """A stop proves only a probabilistic fault whose start observed nothing."""
    fault = "kill" if start else "loss"

    def proofs(effects: list[Any]) -> list[Any]:
        return [
            {"target": "n1", "masked": effect}
            if isinstance(effect, str)
            else {"target": "n1"} | ({} if effect is None else {"effective": effect})
            for effect in effects
        ]

    script = good_run()
    script.healed(7.0, f"{fault}-2", proofs(start), proofs(stop), targets=["n1"])
    counts = Counter(check_run(script).stats["faults"][fault])
    if fault == "kill":
        counts -= Counter(applied=1, effective=1)  # the kill of the good run
    assert +counts == Counter({"applied": 1, counted: 1})


@pytest.mark.parametrize("name", ["kill", "rot"])
@pytest.mark.parametrize(
    ("error", "fields", "why"),
    [
        (None, {}, "throughout=True"),
        (
            "RuntimeError: no rights",
            {"throughout": True},
            "failed with RuntimeError: no rights",
        ),
        (None, {"throughout": True}, None),
    ],
)
def test_stop_proves_a_fault_only_if_its_proof_covers_the_interval(
    name: str, error: str | None, fields: dict[str, Any], why: str | None
) -> None:
    script = good_run()
    script.ops = [op for op in script.ops if "kill" not in op.f]
    value = {"id": "x", "targets": ["n1"]}
    script.add(3.0, NEMESIS, "info", f"start-{name}", value=value)
    script.add(3.1, NEMESIS, "info", f"start-{name}", value=value, error=error)
    proof = {"target": "n1", "effective": True, "observed": "seen no more", **fields}
    script.fault(5.0, f"stop-{name}", "x", [proof])
    result = check_run(script, msgspec.structs.replace(EXPECT, faults=(name,)))
    assert result.reason == (None if why is None else "no-effect")
    assert why is None or why in result.summary
    (band,) = bands_of(script.history())
    assert band.effect == {None: "effective", "throughout=True": "unproven"}.get(
        why, "no-effect"
    )


def run_with_pause(*nodes: str, served: float = 7.0, node: str = "n1") -> Script:
    """Build a good run with a proven pause from 6.1 s to 8 s, and a read on ``node``."""
    script = good_run()
    proof = [
        {"target": name, "effective": True, "observed": "process stopped"} for name in nodes
    ]
    script.fault(6.0, "start-pause", "pause-1", proof, targets=list(nodes))
    script.add(served, 0, "invoke", "read", key=0, node=node)
    script.add(served + 0.01, 0, "ok", "read", key=0, value=1, node=node)
    script.fault(8.0, "stop-pause", "pause-1")
    return script


def test_success_on_a_paused_node_disproves_the_pause() -> None:
    expect = msgspec.structs.replace(EXPECT, faults=("kill", "pause"))
    all_nodes = check_run(run_with_pause("n1", "n2", "n3"), expect)
    assert (all_nodes.verdict, all_nodes.reason) == ("unknown", "no-effect")
    assert "during pause-1 succeeded before it ended, starting at 7.000 s" in all_nodes.summary
    assert all_nodes.stats["faults"]["pause"]["effective"] == 0
    assert check_run(run_with_pause("n1", "n2"), expect).verdict == "valid", (
        "n3 may have served it"
    )
    bound = msgspec.structs.replace(expect, bound=True)
    assert check_run(run_with_pause("n1", "n2"), bound).reason == "no-effect"
    assert check_run(run_with_pause("n1", "n2", node="n3"), bound).verdict == "valid"


@pytest.mark.parametrize("served", [6.095, 7.995, 8.05])
def test_operations_that_extend_beyond_a_pause_do_not_disprove_it(
    served: float,
) -> None:
    expect = msgspec.structs.replace(EXPECT, faults=("kill", "pause"))
    assert check_run(run_with_pause("n1", "n2", "n3", served=served), expect).verdict == "valid"


def test_waves_may_mask_a_few_kinds_which_are_listed() -> None:
    script = good_run()
    hidden = [{"target": "n1", "masked": "kill", "observed": "n1 was held by kill"}]
    unseen = [{"target": "n1", "observed": "0 of 3 lost, 1 expected"}]
    script.healed(3.0, "pause-0", unseen, unseen, targets=["n1"])
    script.healed(4.0, "pause-1", hidden, hidden, targets=["n1"])
    for number, name in enumerate(("partition", "power", "partition")):
        script.healed(5.0 + number, f"{name}-{number}", PROVEN, targets=["n1"])
    names = ("kill", "pause", "partition", "power")
    expectation = msgspec.structs.replace(EXPECT, faults=names)
    assert check_run(script, expectation).reason == "no-effect"
    result = check_run(script, msgspec.structs.replace(expectation, waves=True))
    assert (result.verdict, result.stats["hidden"]) == ("valid", ["pause"])
    few = msgspec.structs.replace(expectation, faults=names[:3], waves=True)
    assert check_run(script, few).reason == "no-effect", "one kind in three is too many"

    script.healed(8.0, "power-9", ABSENT, targets=["n1"])
    result = check_run(script, msgspec.structs.replace(expectation, waves=True))
    assert "2 of 6 fault injections had no confirmed effect" in result.summary


def run_under_all_faults(
    *faults: tuple[str, list[Any]], required: tuple[str, ...] = ()
) -> Result:
    """Check a run with ``--nemesis all`` in which these faults were injected with these proofs."""
    script = good_run()
    script.ops = [op for op in script.ops if "kill" not in op.f]
    for number, (name, proof) in enumerate(faults):
        script.healed(3.0 + number, f"{name}-{number}", proof, targets=["n1"])
    names = ("kill", "pause", "partition", "merge")
    expect = {"faults": names, "required": required, "awaited": frozenset({"merge"})}
    return check_run(script, msgspec.structs.replace(EXPECT, **expect, waves=True))


def test_faults_that_were_not_named_are_optional() -> None:
    masked = [{"target": "n1", "masked": "kill"}]
    late = [{"target": "n1", "effective": False, "observed": "region 2 has not ended in 5"}]
    result = run_under_all_faults(("kill", PROVEN), ("pause", masked), ("merge", late))
    assert result.verdict == "valid"
    assert result.stats["not_shown"] == {
        "pause": "masked by other faults",
        "partition": "never injected",
        "merge": "region 2 has not ended in 5",
    }
    assert run_under_all_faults(("kill", PROVEN), required=("kill",)).verdict == "valid"


@pytest.mark.parametrize(
    ("faults", "required", "expected_text"),
    [
        ([], (), "none of the 4 faults had a confirmed effect"),
        (
            [("kill", ABSENT)],
            (),
            "none of the 4 faults had a confirmed effect: process running",
        ),
        (
            [("kill", PROVEN), ("pause", ABSENT)],
            (),
            "1 of 2 faults were observed to have no effect",
        ),
        ([("kill", PROVEN)], ("partition",), "the partition fault was never injected"),
        (
            [("kill", PROVEN), ("merge", ABSENT)],
            ("merge",),
            "the merge fault had no confirmed effect",
        ),
    ],
)
def test_run_with_all_faults_is_unknown_without_enough_effect(
    faults: list[tuple[str, list[Any]]], required: tuple[str, ...], expected_text: str
) -> None:
    result = run_under_all_faults(*faults, required=required)
    assert (result.verdict, result.reason) == ("unknown", "no-effect")
    assert expected_text in result.summary


def test_unsupported_dumps_do_not_count_as_missing_responses() -> None:
    assert check_run(run_with_refusals(1.5, 0.1, 5, "timeout")).reason == "refused"
    assert check_run(run_with_refusals(1.5, 0.1, 5, "no-dump")).verdict == "valid"


@pytest.mark.parametrize(
    ("node", "first_error", "reason", "summary"),
    [
        ("n3", None, "vacuous", "the clients of n3 never succeeded: 2 of 3"),
        (None, "denied: user 1", "vacuous", "worker 2 never succeeded: 3 of 4"),
        (None, None, "no-progress", "after the last heal: 2 of 3"),  # the fault came first
        ("n3", "cas-mismatch", "no-progress", "after the last heal: 2 of 3"),
    ],
)
def test_a_client_that_never_worked_is_not_a_failure_to_recover(
    node, first_error, reason, summary
):
    script = good_run()
    errors = {1.5: first_error, 22: "timeout", 23: "denied: user 1", 24: "denied: user 2"}
    for at, error in errors.items():
        if error:
            script.add(at, 2, "invoke", "read", node=node)
            script.add(at + 0.1, 2, "fail", "read", node=node, error=error)
    expect = msgspec.structs.replace(EXPECT, concurrency=3, answers=frozenset({"cas-mismatch"}))
    result = Earned(expect).check(script.history(), {}, Budget())
    assert (result.verdict, result.reason) == ("unknown", reason)
    assert result.summary.endswith(f"{summary} errors were denied: user 1")
    # Such a client does not hide another one that stopped working.
    script.ops = [op for op in script.ops if op.process != 1 or op.time_ns < 21 * SECOND]
    assert Earned(expect).check(script.history(), {}, Budget()).reason == "no-progress"


ISOLATED = [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]


@pytest.mark.parametrize(
    ("changes", "is_unknown"),
    [
        ({}, True),
        ({"heal": 3.9}, False),
        ({"cut": ISOLATED[:3]}, False),
        ({"cut": [*ISOLATED, ["n2", "n3"]]}, False),
        ({"leaders": {0: "n2"}}, False),
        ({"leaders": {0: "n1", 3: "n2 n1", 7: "n1"}}, False),
        ({"leaders": {0: "n1", 7: "n2"}}, False),
        ({"kill": 3}, False),
        ({"fails_over": False}, False),
        ({"fails_over": False, "kill": 7, "leaders": {0: "n1", 8: "n2"}}, True),
    ],
)
def test_an_isolated_leader_must_be_replaced(changes, is_unknown):
    case = {"heal": 6, "cut": ISOLATED, "leaders": {0: "n1"}, "fails_over": True} | changes
    script = Script()
    script.fault(1.1, "start-partition", "p", PROVEN, parameters={"cut": case["cut"]})
    script.fault(case["heal"], "stop-partition", "p")
    if "kill" in case:
        script.healed(case["kill"], "kill-1", PROVEN, targets=["n2"])
    leaders = [(at * SECOND, names.split()) for at, names in case["leaders"].items()]
    script.phase(10, "end", leaders=leaders)
    expectation = Expectation(nodes=EXPECT.nodes, failover_s=3, fails_over=case["fails_over"])
    result = Earned(expectation).check(script.history(), {}, Budget())
    assert result.reason == ("no-failover" if is_unknown else None)
