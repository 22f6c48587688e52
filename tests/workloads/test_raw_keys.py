"""The workloads on raw keys: their generators and clients, without a cluster."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HarnessError, RequestError, Undetermined
from splitbrain.harness.generator import clients, limit, perfect_info, simulate
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner.catalog import builtin
from splitbrain.workloads.clients import change
from splitbrain.workloads.keys import FinalReads, FinalReadsByAll

NAMES = ("register", "cas-register", "set", "unique-ids", "kv")


def workload_of(name: str, **options: Any) -> Workload:
    workload: Workload = builtin().workloads[name](TestSpec(workload=name, options=options))
    return workload


class Session:
    """A Kv session over a dict.

    Args:
        meddle: runs before each compare-and-swap.
        tells: a mismatch reports the current value.
    """

    def __init__(
        self,
        meddle: Callable[[dict[str, Any]], None] = lambda data: None,
        *,
        tells: bool = True,
    ) -> None:
        self.tells = tells
        self.data: dict[str, Any] = {}
        self.meddle = meddle
        self.swaps = 0
        self.closed = False

    async def get(self, key: str) -> Any:
        return self.data.get(key)

    async def put(self, key: str, value: Any) -> None:
        self.data[key] = value

    async def delete(self, key: str) -> None:
        self.data.pop(key, None)

    async def cas(self, key: str, old: Any, new: Any) -> None:
        self.swaps += 1
        self.meddle(self.data)
        if self.data.get(key) != old:
            observation = {"observed": self.data.get(key)} if self.tells else {}
            raise Definite("cas-mismatch", **observation)
        self.data[key] = new

    async def close(self) -> None:
        self.closed = True


def do(workload: Workload, session: Session, *ops: tuple[str, Any]) -> list[Any]:
    """The results of operations on key 7, one after another."""

    async def open_session(node: str) -> Session:
        return session

    async def main() -> list[Any]:
        client = await workload.client(open_session).open("n1")
        await client.setup()
        values = []
        for f, value in ops:
            op = Op(process=0, type="invoke", f=f, key=7, value=value)
            values.append((await client.invoke(op)).value)
        await client.close()
        return values

    return asyncio.run(main())


def simulate_workload(workload: Workload, *, ops: int = 3000, seed: int = 1) -> History:
    """The workload on a dict that applies each operation at once, with some mismatches."""
    data: dict[Any, Any] = {}

    def completion(op: Op, draws: Stream) -> tuple[int, Op]:
        stored = data.get(op.key)
        end = msgspec.structs.replace(op, type="ok")
        if op.f == "read":
            end = msgspec.structs.replace(op, type="ok", value=stored)
        elif op.f == "add":
            data[op.key] = [*(stored or []), op.value]
        elif op.f == "generate":
            data[op.key] = (stored or 0) + 1
            end = msgspec.structs.replace(op, type="ok", value=data[op.key])
        elif op.f == "append":
            data[op.key] = (stored or "") + op.value
        elif op.f == "cas" and op.value[0] != stored:
            error = {"error": "cas-mismatch", "ext": {"observed": stored}}
            end = msgspec.structs.replace(op, type="fail", **error)
        else:
            data[op.key] = {"write": op.value, "delete": None, "cas": None}[op.f]
            if op.f == "cas":
                data[op.key] = op.value[1]
        return 0, end

    return History(
        simulate(
            clients(limit(ops, workload.generator)),
            completion=completion,
            concurrency=5,
            seed=seed,
            max_ops=10 * ops,
        )
    )


# --- what all of them promise ------------------------------------------------------------------------


@pytest.mark.parametrize("name", NAMES)
def test_an_atomic_store_is_valid_and_nothing_is_vacuous(name: str) -> None:
    workload = workload_of(name)
    history = simulate_workload(workload)
    assert {op.f for op in history if op.type == "ok"} == set(workload.functions)
    (checker,) = workload.checkers.values()
    result = checker.check(history, {}, Budget(20))
    assert result.verdict == "valid", result.summary


@pytest.mark.parametrize("name", NAMES)
def test_the_same_seed_draws_the_same_operations(name: str) -> None:
    workload = workload_of(name)  # its generator is a value, and can be played again
    assert simulate_workload(workload, ops=300) == simulate_workload(workload, ops=300)
    if name != "unique-ids":
        assert simulate_workload(workload, ops=300) != simulate_workload(
            workload, ops=300, seed=2
        )


@pytest.mark.parametrize("name", NAMES)
def test_an_operation_of_another_workload_is_a_mistake(name: str) -> None:
    with pytest.raises(HarnessError, match="'frobnicate'"):
        do(workload_of(name), Session(), ("frobnicate", 1))
    unopened = workload_of(name).client(lambda node: None)
    with pytest.raises(HarnessError, match="not opened"):
        asyncio.run(unopened.invoke(Op(process=0, type="invoke", f="read")))


# --- changes by compare-and-swap -------------------------------------------------------------------


def increment(session: Session, *, tries: int = 5) -> Any:
    return asyncio.run(change(session, "k", lambda old: (old or 0) + 1, tries=tries))  # type: ignore[arg-type]


@pytest.mark.parametrize("tells", [True, False])
def test_a_change_that_others_are_faster_than_is_tried_again(tells: bool) -> None:
    def faster(data: dict[str, Any]) -> None:
        if session.swaps < 3:
            data["k"] = 10 * session.swaps

    session = Session(faster, tells=tells)
    assert increment(session) == 21
    assert session.swaps == 3


def test_a_change_that_is_always_too_late_says_so_and_changes_nothing() -> None:
    def faster(data: dict[str, Any]) -> None:
        data["k"] = 100 + session.swaps

    session = Session(faster)
    with pytest.raises(Definite) as refused:
        increment(session, tries=4)
    assert (refused.value.code, session.swaps, session.data) == ("contended", 4, {"k": 104})


def test_a_change_of_unknown_outcome_is_not_repeated() -> None:
    def lost(data: dict[str, Any]) -> None:
        raise Undetermined("timeout")

    session = Session(lost)
    with pytest.raises(Undetermined):
        increment(session)
    assert session.swaps == 1


def test_a_refusal_is_passed_on() -> None:
    def refused(data: dict[str, Any]) -> None:
        raise Definite("no-leader")

    session = Session(refused)
    with pytest.raises(Definite, match="no-leader"):
        increment(session)
    assert session.swaps == 1


# --- each of them ----------------------------------------------------------------------------------


def test_a_set_is_a_list_that_grows() -> None:
    session = Session()
    results = do(
        workload_of("set"), session, ("read", None), ("add", 1), ("add", 2), ("read", None)
    )
    assert results == [[], 1, 2, [1, 2]]
    assert session.closed


def test_ids_are_the_values_of_counters_that_share_none() -> None:
    session = Session()

    async def open_session(node: str) -> Session:
        return session

    async def main() -> list[int]:
        client = await workload_of("unique-ids", keys=3).client(open_session).open("n1")
        ops = [Op(index=i, process=0, type="invoke", f="generate") for i in (0, 1, 5, 3, 0, 4)]
        return [(await client.invoke(op)).value for op in ops]

    assert asyncio.run(main()) == [0, 1, 2, 3, 6, 4]
    assert session.data == {"ids-0": 6, "ids-1": 4, "ids-2": 2}


def test_kv_operations() -> None:
    session = Session()
    results = do(
        workload_of("kv"), session, ("append", "+1"), ("read", None), ("write", "w2"), ("append", "+3"),
        ("read", None), ("cas", ["w2+3", "c4"]), ("delete", None), ("read", None),
    )  # fmt: skip
    assert results == ["+1", "+1", "w2", "+3", "w2+3", ["w2+3", "c4"], None, None]
    with pytest.raises(Definite, match="cas-mismatch"):
        do(workload_of("kv"), session, ("cas", ["w2", "c5"]))


def test_a_cas_asks_for_what_was_last_seen_and_so_mostly_succeeds() -> None:
    ends = Counter(op.type for op in simulate_workload(workload_of("kv")) if op.f == "cas")
    assert ends["ok"] > 5 * ends["fail"] > 0 or ends["fail"] == 0
    assert ends["ok"] > 200


@pytest.mark.parametrize("name", ["register", "set", "kv"])
def test_every_change_brings_a_value_of_its_own(name: str) -> None:
    written = [
        op.value[1] if op.f == "cas" else op.value
        for op in simulate_workload(workload_of(name))
        if op.type == "invoke" and op.f in ("write", "add", "cas", "append")
    ]
    assert len(set(written)) == len(written) > 1000


def test_options_say_how_often_it_reads_and_over_how_many_values() -> None:
    kinds = Counter(
        op.f for op in simulate_workload(workload_of("register", **{"read-share": 0.8}))
    )
    assert 0.75 < kinds["read"] / sum(kinds.values()) < 0.85
    history = simulate_workload(workload_of("cas-register", values=3))
    assert {op.value for op in history if op.f == "write"} == {0, 1, 2}


def test_a_key_gets_100_to_200_operations_and_six_are_in_use() -> None:
    ops = [op for op in simulate_workload(workload_of("register")) if op.type == "invoke"]
    positions_by_key = defaultdict(list)
    for position, op in enumerate(ops):
        positions_by_key[op.key].append(position)
    retired = [
        len(positions)
        for positions in positions_by_key.values()
        if positions[-1] < len(ops) - 1500
    ]
    assert len(retired) > 2
    assert all(100 <= count <= 200 for count in retired)
    middle = len(ops) // 2
    assert (
        sum(positions[0] <= middle <= positions[-1] for positions in positions_by_key.values())
        <= 6
    )


def test_a_key_is_retired_after_twenty_crashed_processes() -> None:
    generator = clients(limit(1000, workload_of("register").generator))
    history = simulate(generator, completion=perfect_info, concurrency=10, max_ops=10_000)
    # Ten workers may have operations in flight when the twentieth crashes.
    assert max(Counter(op.key for op in history if op.type == "info").values()) <= 20 + 10


# --- options ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("promise", "checkers"),
    [
        ("linearizable", {"linearizable"}),
        ("bounded-staleness", {"staleness", "convergence", "durability"}),
        ("eventual", {"staleness", "convergence", "durability"}),
    ],
)
def test_the_promise_chooses_what_is_judged(promise: str, checkers: set[str]) -> None:
    workload = workload_of("register", promise=promise)
    assert set(workload.checkers) == checkers
    assert isinstance(workload.final_generator, FinalReadsByAll) == (len(checkers) > 1)


def test_a_bound_belongs_to_bounded_staleness() -> None:
    stale = History(
        Op(process=p, type=kind, f=f, key=0, value=value, time_ns=n * 10**9)  # type: ignore[arg-type]
        for n, (p, kind, f, value) in enumerate(
            [(0, "invoke", "write", 1), (0, "ok", "write", 1), (1, "invoke", "read", None),
             (1, "ok", "read", None)]
        )
    )  # fmt: skip
    for promise, verdict in (("bounded-staleness", "invalid"), ("eventual", "valid")):
        options = {"promise": promise, "staleness-bound": 0.5}
        checker = workload_of("register", **options).checkers["staleness"]
        assert checker.check(stale, {}, Budget(5)).verdict == verdict


@pytest.mark.parametrize(("linearizable", "verdict"), [(True, "invalid"), (False, "valid")])
def test_a_set_may_be_asked_for_less(linearizable: bool, verdict: str) -> None:
    history = History(
        Op(process=p, type=kind, f=f, key=0, value=value)  # type: ignore[arg-type]
        for p, kind, f, value in [
            (0, "invoke", "add", 1), (0, "ok", "add", 1), (1, "invoke", "read", None),
            (1, "ok", "read", []), (1, "invoke", "read", None), (1, "ok", "read", [1]),
        ]
    )  # fmt: skip
    checker = workload_of("set", linearizable=linearizable).checkers["set"]
    assert checker.check(history, {}, Budget(5)).verdict == verdict


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("promise", "eventuall", "one of linearizable, bounded-staleness, eventual is needed"),
        ("promise", True, "one of linearizable, bounded-staleness, eventual is needed"),
        ("linearizable", 2, "one of true, false is needed"),
        ("tries", 0, "a whole number from 1"),
        ("staleness-bound", -1, "a number from 0"),
        ("converge-seconds", "soon", "a number from 0"),
    ],
)
def test_options_that_make_no_sense_are_refused(name: str, value: Any, text: str) -> None:
    with pytest.raises(RequestError, match=text):
        builtin().options[name].check(name, value)


# --- final reads -----------------------------------------------------------------------------------


READERS = [(FinalReads(keys=3, retries=50), 1), (FinalReadsByAll(keys=3, retries=50), 4)]
"""Generators, each with the number of workers that read each key."""


def final_reads(generator: Any, ends: Callable[[Op, int], str] = lambda op, n: "ok") -> Any:
    """The final reads of four workers; ``ends`` returns the type of the n-th completion for a key."""
    reads: Counter[Any] = Counter()

    def completion(op: Op, draws: Stream) -> tuple[int, Op]:
        reader_and_key = (
            op.process % 4 if isinstance(generator, FinalReadsByAll) else 0,
            op.key,
        )
        reads[reader_and_key] += 1
        return 1000, msgspec.structs.replace(op, type=ends(op, reads[reader_and_key]))

    return simulate(clients(generator), completion=completion, concurrency=4, seed=1)


@pytest.mark.parametrize(("generator", "readers"), READERS)
@pytest.mark.parametrize("kind", ["fail", "info"])
def test_each_reads_each_key_and_again_what_came_to_nothing(
    generator: Any, readers: int, kind: str
) -> None:
    history = final_reads(generator, lambda op, n: kind if n == 1 and op.key == 1 else "ok")
    reads = [(op.process % 4, op.key) for op in history if op.type == "ok"]
    assert Counter(key for _, key in reads) == dict.fromkeys(range(3), readers)
    assert len(set(reads)) == len(reads)
    assert sum(op.type == kind for op in history) == readers


@pytest.mark.parametrize(("generator", "readers"), READERS)
def test_a_dead_system_ends_it(generator: Any, readers: int) -> None:
    history = final_reads(generator, lambda op, n: "fail")
    assert sum(op.type == "fail" for op in history) == 3 * readers + 50


def test_it_waits_after_the_last_event() -> None:
    generator = FinalReadsByAll(keys=3, wait_ns=2_000_000_000, last_ns=5_000_000_000)
    assert min(op.time_ns for op in final_reads(generator)) == 7_000_000_000


@pytest.mark.parametrize("generator", [FinalReads(), FinalReadsByAll()])
def test_it_learns_keys_and_times_from_events(generator: Any) -> None:
    for time_ns, key in ((5, 0), (9, 3), (7, None)):
        event = Op(process=0, type="ok", f="add", key=key, value=1, time_ns=time_ns)
        generator = generator.update({}, None, event)
    assert (generator.keys, getattr(generator, "last_ns", 9)) == (4, 9)
