"""The generators and clients of the raw-key workloads, tested without a cluster."""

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
    """A Kv session backed by a dict.

    Args:
        interfere: called before each compare-and-swap.
        reports_value: whether a mismatch reports the current value.
    """

    def __init__(
        self,
        interfere: Callable[[dict[str, Any]], None] = lambda data: None,
        *,
        reports_value: bool = True,
    ) -> None:
        self.reports_value = reports_value
        self.data: dict[str, Any] = {}
        self.interfere = interfere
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
        self.interfere(self.data)
        if self.data.get(key) != old:
            observation = {"observed": self.data.get(key)} if self.reports_value else {}
            raise Definite("cas-mismatch", **observation)
        self.data[key] = new

    async def close(self) -> None:
        self.closed = True


def do(workload: Workload, session: Session, *ops: tuple[str, Any]) -> list[Any]:
    """Run operations on key 7 in sequence, and return their results."""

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
    """Simulate the workload on a dict that applies each operation atomically."""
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


# --- properties of all raw-key workloads
# -------------------------------------------------------------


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
    workload = workload_of(name)  # generators are immutable, so they can be replayed
    assert simulate_workload(workload, ops=300) == simulate_workload(workload, ops=300)
    if name != "unique-ids":
        assert simulate_workload(workload, ops=300) != simulate_workload(
            workload, ops=300, seed=2
        )


@pytest.mark.parametrize("name", NAMES)
def test_unknown_operations_and_unopened_clients_raise_harness_errors(name: str) -> None:
    with pytest.raises(HarnessError, match="'frobnicate'"):
        do(workload_of(name), Session(), ("frobnicate", 1))
    unopened = workload_of(name).client(lambda node: None)
    with pytest.raises(HarnessError, match="before the client was opened"):
        asyncio.run(unopened.invoke(Op(process=0, type="invoke", f="read")))


# --- compare-and-swap updates
# ----------------------------------------------------------------------


def increment(session: Session, *, tries: int = 5) -> Any:
    return asyncio.run(change(session, "k", lambda old: (old or 0) + 1, tries=tries))  # type: ignore[arg-type]


@pytest.mark.parametrize("reports_value", [True, False])
def test_an_update_that_loses_a_race_is_retried(reports_value: bool) -> None:
    def faster(data: dict[str, Any]) -> None:
        if session.swaps < 3:
            data["k"] = 10 * session.swaps

    session = Session(faster, reports_value=reports_value)
    assert increment(session) == 21
    assert session.swaps == 3


def test_an_update_that_loses_every_race_fails_as_contended() -> None:
    def faster(data: dict[str, Any]) -> None:
        data["k"] = 100 + session.swaps

    session = Session(faster)
    with pytest.raises(Definite) as refused:
        increment(session, tries=4)
    assert (refused.value.code, session.swaps, session.data) == ("contended", 4, {"k": 104})


def test_an_update_with_an_unknown_outcome_is_not_retried() -> None:
    def lost(data: dict[str, Any]) -> None:
        raise Undetermined("timeout")

    session = Session(lost)
    with pytest.raises(Undetermined):
        increment(session)
    assert session.swaps == 1


def test_other_rejections_are_propagated() -> None:
    def refused(data: dict[str, Any]) -> None:
        raise Definite("no-leader")

    session = Session(refused)
    with pytest.raises(Definite, match="no-leader"):
        increment(session)
    assert session.swaps == 1


# --- individual workloads
# --------------------------------------------------------------------------


def test_a_set_is_stored_as_a_growing_list() -> None:
    session = Session()
    results = do(
        workload_of("set"), session, ("read", None), ("add", 1), ("add", 2), ("read", None)
    )
    assert results == [[], 1, 2, [1, 2]]
    assert session.closed


def test_ids_come_from_counters_with_disjoint_values() -> None:
    session = Session()

    async def open_session(node: str) -> Session:
        return session

    async def main() -> list[int]:
        client = await workload_of("unique-ids", keys=3).client(open_session).open("n1")
        ops = [Op(index=i, process=0, type="invoke", f="generate") for i in (0, 1, 5, 3, 0, 4)]
        return [(await client.invoke(op)).value for op in ops]

    assert asyncio.run(main()) == [0, 1, 2, 3, 6, 4]
    assert session.data == {"ids-0": 6, "ids-1": 4, "ids-2": 2}


def test_kv_operations_return_the_expected_values() -> None:
    session = Session()
    results = do(
        workload_of("kv"), session, ("append", "+1"), ("read", None), ("write", "w2"), ("append", "+3"),
        ("read", None), ("cas", ["w2+3", "c4"]), ("delete", None), ("read", None),
    )  # fmt: skip
    assert results == ["+1", "+1", "w2", "+3", "w2+3", ["w2+3", "c4"], None, None]
    with pytest.raises(Definite, match="cas-mismatch"):
        do(workload_of("kv"), session, ("cas", ["w2", "c5"]))


def test_a_cas_expects_the_last_known_value_and_usually_succeeds() -> None:
    ends = Counter(op.type for op in simulate_workload(workload_of("kv")) if op.f == "cas")
    assert ends["ok"] > 5 * ends["fail"] > 0 or ends["fail"] == 0
    assert ends["ok"] > 200


@pytest.mark.parametrize("name", ["register", "set", "kv"])
def test_every_update_uses_a_unique_value(name: str) -> None:
    written = [
        op.value[1] if op.f == "cas" else op.value
        for op in simulate_workload(workload_of(name))
        if op.type == "invoke" and op.f in ("write", "add", "cas", "append")
    ]
    assert len(set(written)) == len(written) > 1000


def test_options_set_the_read_fraction_and_the_number_of_values() -> None:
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
def test_the_promise_option_selects_the_checkers(promise: str, checkers: set[str]) -> None:
    workload = workload_of("register", guarantee=promise)
    assert set(workload.checkers) == checkers
    assert isinstance(workload.final_generator, FinalReadsByAll) == (len(checkers) > 1)


def test_the_staleness_bound_applies_only_to_bounded_staleness() -> None:
    stale = History(
        Op(process=p, type=kind, f=f, key=0, value=value, time_ns=n * 10**9)  # type: ignore[arg-type]
        for n, (p, kind, f, value) in enumerate(
            [(0, "invoke", "write", 1), (0, "ok", "write", 1), (1, "invoke", "read", None),
             (1, "ok", "read", None)]
        )
    )  # fmt: skip
    for promise, verdict in (("bounded-staleness", "invalid"), ("eventual", "valid")):
        options = {"guarantee": promise, "staleness-bound": 0.5}
        checker = workload_of("register", **options).checkers["staleness"]
        assert checker.check(stale, {}, Budget(5)).verdict == verdict


@pytest.mark.parametrize(("linearizable", "verdict"), [(True, "invalid"), (False, "valid")])
def test_stale_set_reads_are_allowed_if_linearizable_is_false(
    linearizable: bool, verdict: str
) -> None:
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
        ("guarantee", "eventuall", "expected linearizable, read-after-write, bounded"),
        ("guarantee", True, "expected linearizable, read-after-write, bounded"),
        ("linearizable", 2, "expected true or false"),
        ("attempts", 0, "an integer from 1"),
        ("staleness-bound", -1, "a number from 0"),
        ("converge-seconds", "soon", "a number from 0"),
    ],
)
def test_invalid_option_values_are_rejected(name: str, value: Any, text: str) -> None:
    with pytest.raises(RequestError, match=text):
        builtin().options[name].check(name, value)


# --- final reads -----------------------------------------------------------------------------------


READERS = [(FinalReads(keys=3, retries=50), 1), (FinalReadsByAll(keys=3, retries=50), 4)]
"""Generators, each with the number of workers that read each key."""


def final_reads(generator: Any, ends: Callable[[Op, int], str] = lambda op, n: "ok") -> Any:
    """Simulate the final reads of four workers. ``ends`` gives the type of a key's nth completion."""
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
def test_final_reads_cover_every_key_and_retry_failures(
    generator: Any, readers: int, kind: str
) -> None:
    history = final_reads(generator, lambda op, n: kind if n == 1 and op.key == 1 else "ok")
    reads = [(op.process % 4, op.key) for op in history if op.type == "ok"]
    assert Counter(key for _, key in reads) == dict.fromkeys(range(3), readers)
    assert len(set(reads)) == len(reads)
    assert sum(op.type == kind for op in history) == readers


@pytest.mark.parametrize(("generator", "readers"), READERS)
def test_final_reads_end_if_the_system_is_down(generator: Any, readers: int) -> None:
    history = final_reads(generator, lambda op, n: "fail")
    assert sum(op.type == "fail" for op in history) == 3 * readers + 50


def test_final_reads_wait_after_the_last_event() -> None:
    generator = FinalReadsByAll(keys=3, wait_ns=2_000_000_000, last_ns=5_000_000_000)
    assert min(op.time_ns for op in final_reads(generator)) == 7_000_000_000


@pytest.mark.parametrize("generator", [FinalReads(), FinalReadsByAll()])
def test_final_reads_collect_keys_and_times_from_events(generator: Any) -> None:
    for time_ns, key in ((5, 0), (9, 3), (7, None)):
        event = Op(process=0, type="ok", f="add", key=key, value=1, time_ns=time_ns)
        generator = generator.update({}, None, event)
    assert (generator.keys, getattr(generator, "last_ns", 9)) == (4, 9)
