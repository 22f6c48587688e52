"""Lost commits are anomalies at every isolation level, but lagging replicas are not."""

import asyncio
import itertools
import random

import msgspec
import pytest

from splitbrain import Deployment, SystemUnderTest
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker, RwRegisterChecker
from splitbrain.checkers.workloads.durability import Balance, KeyHistory, Register, Write
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Definite
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.checking.evaluation import evaluate_run
from tests.runs import run_in_memory

SECONDS = 3.0


class InMemory(Deployment):
    async def launch(self, start):
        self.system.now = lambda: self.testbed.time_ns() / 1e9
        self.system.random = random.Random(self.spec.seed)

    async def open_session(self, node, vocabulary):
        return Session(self.system, node)


class Store(SystemUnderTest):
    """A serial store whose replicas apply a shared log, and which can drop acknowledged commits.

    Args:
        lag_s: how far read-only transactions lag behind on each node.
        losing: the nodes that drop the commits made between ``SECONDS - 2`` and ``SECONDS - 1``.
        timeouts: the fraction of commits whose outcome is unknown to the client.
    """

    vocabularies = frozenset({"kv", "txn"})
    Deployment = InMemory

    def __init__(self, *, lag_s=None, losing=(), timeouts=0.0, level="serializable"):
        self.lag_s = lag_s or {}
        self.losing = losing
        self.timeout_fraction = timeouts
        self._level = level
        self.log = []

    def consistency(self, spec):
        return self._level

    def is_dropped(self, time_s):
        return SECONDS - 2 < time_s < SECONDS - 1 < self.now()

    def state(self, node, *, reads_only):
        until_s = self.now() - (self.lag_s.get(node, 0) if reads_only else 0)
        drops = (node if reads_only else "n1") in self.losing
        state = {}
        for time_s, writes in self.log:
            if time_s <= until_s and not (drops and self.is_dropped(time_s)):
                state |= writes
        return state


class Session:
    """A session without the optional ``dump`` and ``close`` methods."""

    def __init__(self, store, node):
        self.store, self.node = store, node

    async def transact(self, body, options, footprint):
        return await self._run(body, reads_only=options.reads_only)

    async def _run(self, body, *, reads_only):
        store = self.store
        await asyncio.sleep(store.random.uniform(0.001, 0.01))
        txn = Txn(store.state(self.node, reads_only=reads_only))
        value = await body(txn)
        times_out = txn.writes and store.random.random() < store.timeout_fraction
        if txn.writes and not (times_out and store.random.random() < 0.5):
            store.log.append((store.now(), txn.writes))
        await asyncio.sleep(store.random.uniform(0.001, 0.01))
        if times_out:
            raise TimeoutError
        return value

    async def get(self, key):
        return await self._run(lambda txn: txn.get(key), reads_only=True)

    async def put(self, key, value):
        await self._run(lambda txn: txn.put(key, value), reads_only=False)


class Txn:
    def __init__(self, state):
        self.state, self.writes = state, {}

    async def get(self, key):
        return self.state.get(key)

    async def put(self, key, value):
        self.state[key] = self.writes[key] = value

    insert = put

    async def scan(self, start, end, limit=0):
        return sorted((key, value) for key, value in self.state.items() if start <= key < end)


def run(workload, store, *, seed=1, seconds=SECONDS, **options):
    if workload == "register":
        options |= {"guarantee": "eventual", "ops-per-key-min": 10, "ops-per-key-max": 20}
    elif workload != "bank":
        options = {"key-life": 10, **options}
    spec = TestSpec(
        workload=workload,
        system="store",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        time_limit_s=seconds,
        seed=seed,
        options=options,
    )
    catalog = msgspec.structs.replace(catalogs.builtin(), systems={"store": lambda: store})
    return run_in_memory(spec, catalog)


ALL = ("n1", "n2", "n3")
WORKLOADS = (
    "append", "wr", "mini", "bank", "monotonic", "long-fork", "write-skew", "snapshot-reads",
    "register",
)  # fmt: skip


@pytest.mark.parametrize("workload", WORKLOADS)
def test_lost_commits_are_invalid(workload):
    result = run(workload, Store(losing=ALL)).result
    assert result.verdict == "invalid"
    assert result.checkers["durability"].anomalies[0].kind == "lost-write"


@pytest.mark.parametrize("level", ["serializable", "snapshot-isolation", "read-committed"])
def test_the_lost_count_equals_the_appends_that_the_store_dropped(level):
    store = Store(losing=ALL, level=level)
    finished = run("append", store)
    appended = {
        element
        for op in finished.history
        if op.type == "ok" and op.f == "txn"
        for kind, _, element in op.value
        if kind == "append"
    }
    kept = {e for elements in store.state("n1", reads_only=False).values() for e in elements}
    assert finished.result.stats["lost"] == len(appended - kept) > 20


@pytest.mark.deep_except("*-append", "*-register", "*-txn-set", "every*-bank")
@pytest.mark.parametrize("workload", [*WORKLOADS, "txn-set"])
@pytest.mark.parametrize(
    "lag_s",
    [dict.fromkeys(ALL, 1.5), {"n2": 0.5, "n3": 1000}],
    ids=["every node lags", "one never catches up"],
)
def test_lagging_replicas_and_timeouts_are_not_reported_as_lost_writes(workload, lag_s):
    result = run(workload, Store(lag_s=lag_s, timeouts=0.03)).result
    assert result.checkers["set" if workload == "txn-set" else "durability"].verdict == "valid"


@pytest.mark.deep
@pytest.mark.parametrize("workload", WORKLOADS)
def test_no_false_alarm_with_random_lag(workload):
    for seed in range(15):
        draw = random.Random(seed)
        store = Store(
            lag_s={node: draw.choice([0, 0.1, 2, 9]) for node in ALL},
            timeouts=draw.choice([0, 0.05, 0.3]),
            level=draw.choice(["serializable", "snapshot-isolation"]),
        )
        assert run(workload, store, seed=seed).result.checkers["durability"].verdict == "valid"


def test_the_wait_continues_while_replicas_make_progress():
    store = Store(lag_s=dict.fromkeys(ALL, 2.5))
    assert run("append", store, **{"catch-up-seconds": 1}).result.verdict == "valid"


def test_a_replica_that_has_later_writes_is_not_lagging():
    result = run("wr", Store(losing=("n3",))).result.checkers["durability"]
    assert result.verdict == "invalid"
    assert (
        "n1 has the write, but n3 is missing it; n3 is not just lagging"
        in result.summary.lower()
    )


def test_a_history_that_ends_before_replicas_could_catch_up_is_unknown():
    store = Store(losing=ALL)
    finished = run("wr", store, **{"catch-up-seconds": 0.5})
    assert finished.result.checkers["durability"].verdict == "invalid"
    spec = msgspec.structs.replace(finished.spec, options={"key-life": 10})
    catalog = msgspec.structs.replace(catalogs.builtin(), systems={"store": lambda: store})
    result = evaluate_run(catalogs.parts_of(spec, catalog), finished.history).checkers[
        "durability"
    ]
    assert (result.verdict, result.reason) == ("unknown", "unread")


def test_lost_writes_are_still_found_when_rechecking_at_a_weaker_level():
    finished = run("append", Store(losing=ALL, level="strong-serializable"))
    spec = msgspec.structs.replace(finished.spec, level="serializable")
    catalog = msgspec.structs.replace(catalogs.builtin(), systems={"store": Store})
    result = evaluate_run(catalogs.parts_of(spec, catalog), finished.history)
    assert result.checkers["durability"].verdict == "invalid"


def test_final_reads_may_outlast_recovery_seconds():
    finished = run("append", Store(), **{"recovery-seconds": 0.2, "key-life": 1})
    assert finished.result.checkers["durability"].verdict == "valid"


def test_keys_that_cannot_be_read_at_the_end_make_the_verdict_unknown():
    class Unreadable(Store):
        def state(self, node, *, reads_only):
            if reads_only and self.now() > SECONDS - 0.1:
                raise Definite("unavailable")
            return super().state(node, reads_only=reads_only)

    result = run("append", Unreadable()).result.checkers["durability"]
    assert (result.verdict, result.reason) == ("unknown", "unread")


def test_the_check_can_be_turned_off():
    result = run("wr", Store(losing=ALL), **{"check-durability": False}).result
    assert "durability" not in result.checkers


def random_writes(draw, values):
    """Draw writes with random intervals, some of which have an unknown outcome."""
    count = draw.randint(1, 5)
    indexes = draw.sample(range(2 * count), 2 * count)
    writes = []
    for first, second in zip(indexes[::2], indexes[1::2], strict=True):
        node = draw.choice(["n1", "n2"])
        invoke = Op(index=min(first, second), process=0, type="invoke", f="w", node=node)
        end = Op(index=max(first, second), process=0, type="ok", f="w", node=node)
        writes.append(Write(draw.choice(values), invoke, end if draw.random() < 0.7 else None))
    return writes


def outcomes(writes):
    """Yield every real-time order of the acknowledged writes and any subset of the others."""
    for count in range(len(writes) + 1):
        for order in itertools.permutations(writes, count):
            if all(write in order for write in writes if write.end) and not any(
                later.acknowledged_at < earlier.invoke.index
                for earlier, later in itertools.combinations(order, 2)
            ):
                yield [write.value for write in order]


def test_registers_and_balances_agree_with_brute_force():
    for seed in range(500):
        writes = random_writes(random.Random(seed), [-3, -1, 1, 2])
        key, orders = KeyHistory(writes), list(outcomes(writes))
        last_values = {order[-1] if order else None for order in orders}
        for value in {None, *(write.value for write in writes)}:
            assert bool(Register().missing(key, value)) == (value not in last_values), seed
        if any(write.end for write in writes):
            sums = {10 + sum(order) for order in orders}
            assert {n for n in range(-9, 25) if not Balance(10).missing(key, n)} == sums, seed


def test_independent_replicas_may_let_an_earlier_write_win():
    def write(value, index, node):
        invoke = Op(index=index, process=0, type="invoke", f="w", node=node)
        return Write(value, invoke, msgspec.structs.replace(invoke, index=index + 1, type="ok"))

    writes, register = [write(1, 0, "n1"), write(2, 4, "n2")], Register(ordered=False)
    assert not register.missing(KeyHistory(writes, {("n1", 1): 1}), 1)
    assert register.missing(KeyHistory(writes, {("n1", 1): 1, ("n2", 1): 3}), 1) == writes[1:]


@pytest.mark.parametrize(
    ("checker", "write", "last_read"),
    [(ListAppendChecker, "append", [1]), (RwRegisterChecker, "w", 1)],
)
def test_a_file_keeps_the_formal_verdict_and_counts_missing_writes(checker, write, last_read):
    transactions = [*([write, "x", value] for value in (1, 2, 3)), ["r", "x", last_read]]
    transactions.append([write, "x", 4])  # after the last read, so it is not missing
    history = History(
        Op(process=0, type=kind, f="txn", value=[micro])
        for micro in transactions
        for kind in ("invoke", "ok")
    )
    result = checker("serializable").check(history, {}, Budget())
    assert (result.verdict, result.stats["missing_writes"]) == ("valid", 2)
    assert "2 acknowledged writes are missing from the last reads" in result.summary
