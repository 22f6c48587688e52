"""Witness keys reveal a loss without false alarms, and kafka's final reads wait for every node.

``test_sabotage`` erases the store under every workload.
"""

import asyncio
import re

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.runs.witness_keys import records_lost_witness
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.witness_keys import FIRST_KEY
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.edn import write_lines
from splitbrain.results.anomaly_kinds import kinds_of
from splitbrain.results.export import for_jepsen
from splitbrain.results.verdict_text import advice_for, verdict_text
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.specify import make_spec
from splitbrain.substrates.sim.node import SimNode
from splitbrain.workloads import witness_keys
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.kv import kv_ops
from splitbrain.workloads.register import register
from tests.runs import run_in_memory
from tests.workloads.sabotaged_store import SECONDS, Session, Store, Txn

WITNESS_KEY = 6
"""In ``register``, the first witness key of a short run follows the six keys that it uses."""
EVENTUAL = {"guarantee": "eventual"}
KILL = {"nemesis": "kill", "nemesis_interval": 1, "time_limit": 6}


class Idle:
    def __init__(self, env):
        pass

    def start(self):
        pass

    def status(self):
        return {}


def run(session=Session, workload="register", *, plugin=None, **settings):
    class Custom(Store):
        class Deployment(Store.Deployment):
            async def launch(self, start):
                for node in self.testbed.nodes.values():  # something for a fault to kill
                    await node.start(sb.Program(name="idle", build=Idle))
                await super().launch(start)

            async def open_session(self, node, vocabulary):
                return session(self.system, node)

    store = Custom("strong-serializable", native=["queue", "lock"])
    catalog = replace(catalogs.builtin(), systems={"store": lambda: store})
    if plugin:
        catalog = replace(
            catalog, workloads={workload: plugin}, plugin_workloads=frozenset([workload])
        )
    defaults = {"system": "store", "on": "sim", "nodes": 3, "concurrency": 3, "seed": 1}
    settings = defaults | {"workload": workload, "time_limit": SECONDS, "rate": 20} | settings
    return run_in_memory(make_spec(settings, catalog), catalog)


def stats(finished):
    part = finished.result.checkers.get("witness-keys")
    return part and part.stats


def hiding(is_hidden, error=None):
    """Return a session whose reads of witness keys fail or later find nothing, if ``is_hidden``."""

    class Hiding(Session):
        async def get(self, key):
            if (
                int(key) != WITNESS_KEY
                or self.store.now() < 1
                or not is_hidden(self.node, self.store.now())
            ):
                return await super().get(key)
            if error:
                raise error
            return None

    return Hiding


@pytest.mark.parametrize(("rate", "count"), [(20, 1), (200, 4)])
def test_witness_keys_add_few_operations_and_are_not_in_the_history(rate, count):
    finished = run(rate=rate)
    assert finished.valid
    assert stats(finished) == {"planned": count, "written": count, "found": count, "lost": 0}
    witnesses = finished.history[-1].value["witness-keys"]["written"]
    assert {witness["key"] for witness in witnesses}.isdisjoint(
        op.key for op in finished.history
    )


@pytest.mark.parametrize("workload", ["register", "cas-register", "kv"])
@pytest.mark.parametrize("script", [None, [(1, 0, "write", 6, 1), (2, 0, "read", 6)]])
def test_registers_skip_their_witness_key_and_read_all_other_keys(
    monkeypatch, workload, script
):
    monkeypatch.setattr(witness_keys, "_OWN_KEYS_MAX", WITNESS_KEY)
    if script and workload == "kv":
        script = [(1, 0, "write", 6, "w1"), script[1]]
    options = {"ops-per-key-min": 3, "ops-per-key-max": 3}
    finished = run(workload=workload, options=options, operations=script, time_limit=4)
    assert (finished.kinds, stats(finished)["found"]) == (set(), 1)
    keys = {op.key for op in finished.history if op.f == "read"}
    assert set(range(max(keys))) - keys == (set() if script else {WITNESS_KEY})
    assert max(keys) >= WITNESS_KEY


@pytest.mark.parametrize(
    ("options", "is_hidden", "verdict"),
    [
        ({}, lambda node, now: now < 4, "invalid"),
        (EVENTUAL, lambda node, now: now < 12, "valid"),
        (EVENTUAL, lambda node, now: node != "n3", "valid"),
        (EVENTUAL, lambda node, now: True, "invalid"),
    ],
    ids=["current reads", "all nodes lag", "one node has it", "no node has it"],
)
def test_a_missing_key_is_judged_by_the_guarantee(options, is_hidden, verdict):
    finished = run(hiding(is_hidden), options=options)
    assert finished.verdict == verdict, str(finished)
    assert finished.kinds == ({"lost-witness"} if verdict == "invalid" else set())


def test_every_lost_key_is_counted():
    class Forgetful(Session):
        async def get(self, key):
            if int(key) in witnesses[1:] and self.store.now() > 1:
                return None
            return await super().get(key)

    written = run(rate=200).history[-1].value["witness-keys"]["written"]
    witnesses = [witness["key"] for witness in written]
    finished = run(Forgetful, rate=200)
    assert "3 of 4 such keys are lost" in str(finished)
    assert [(kind.id, kind.count) for kind in kinds_of(finished.result)] == [("lost-write", 3)]


def test_a_key_that_a_repeated_read_returns_is_not_lost():
    answers = iter([True, True])
    finished = run(hiding(lambda node, now: next(answers, False)))
    assert (finished.verdict, finished.kinds) == ("invalid", {"stale-read"})
    assert any(map(records_lost_witness, finished.history))


@pytest.mark.parametrize("options", [{}, EVENTUAL])
@pytest.mark.parametrize("read_error", [None, Definite("unavailable")])
def test_a_dropped_write_is_lost_if_the_system_stores_that_key_later(options, read_error):
    class Dropping(Session):
        async def put(self, key, value):
            if int(key) != WITNESS_KEY or self.store.now() > 1:
                await super().put(key, value)

        async def get(self, key):
            if read_error and int(key) == WITNESS_KEY and self.store.now() < 1:
                raise read_error
            return await super().get(key)

    finished = run(Dropping, options=options)
    assert finished.kinds == {"lost-witness"}, str(finished)


def test_keys_may_expire_in_a_store_whose_reads_lag():
    written_s = {}

    class Lagging(Session):
        async def put(self, key, value):
            written_s[int(key)] = self.store.now()
            await super().put(key, value)

        async def get(self, key):
            age_s = self.store.now() - written_s.get(int(key), 0)
            if int(key) >= WITNESS_KEY and not 0.1 < age_s < 2:
                return None
            return await super().get(key)

    finished = run(Lagging, options=EVENTUAL)
    assert "keys expire" in str(unchecked(finished.result)), str(finished)


def test_a_key_that_expires_before_any_read_succeeds_is_not_lost():
    written_s = []

    class Expiring(Session):
        async def put(self, key, value):
            if int(key) == WITNESS_KEY:
                written_s.append(self.store.now())
            await super().put(key, value)

        async def get(self, key):
            if int(key) == WITNESS_KEY and self.store.now() < 1:
                raise Definite("unavailable")
            if int(key) == WITNESS_KEY and self.store.now() > written_s[-1] + 0.5:
                return None
            return await super().get(key)

    assert run(Expiring).valid


def test_an_unreadable_key_makes_the_verdict_unknown():
    assert run(hiding(lambda node, now: now < 5, Undetermined("timeout"))).valid
    finished = run(hiding(lambda node, now: True, Undetermined("timeout")))
    assert (finished.verdict, finished.reason) == ("unknown", "unread")
    assert "1 of 1 witness keys could not be read (timeout" in finished.result.summary


def test_a_system_that_rejects_the_keys_stays_valid_with_a_note():
    class SmallKeys(Session):
        async def put(self, key, value):
            if int(key) >= WITNESS_KEY:
                raise Definite("bad-key")
            await super().put(key, value)

    finished = run(SmallKeys)
    assert finished.valid
    assert "1 of 1 witness keys were not written (bad-key" in unchecked(finished.result)[0]


@pytest.mark.parametrize("options", [{}, EVENTUAL])
def test_a_system_that_ignores_writes_to_other_keys_stays_valid_with_a_note(options):
    class FixedRows(Session):
        async def put(self, key, value):
            if int(key) < WITNESS_KEY:
                await super().put(key, value)

    finished = run(FixedRows, options=options, **KILL)
    assert finished.valid, str(finished)
    assert "could not be read back" in unchecked(finished.result)[0]


@pytest.mark.parametrize(
    ("slots", "keys", "found"), [(1, 1, 0), (3, 3, 0), (7, 6, 1), (1000, 6, 1)]
)
def test_a_witness_key_in_the_slot_of_another_key_causes_no_anomaly(slots, keys, found):
    class Slots(Session):
        async def get(self, key):
            return await super().get(str(int(key) % slots))

        async def put(self, key, value):
            await super().put(str(int(key) % slots), value)

    options = {"keys": keys, "ops-per-key-min": 1000, "ops-per-key-max": 1000}
    finished = run(Slots, options=options, time_limit=5)
    assert finished.valid, str(finished)
    assert stats(finished)["found"] == found


@pytest.mark.parametrize(
    ("workload", "rate", "options"),
    [("register", 160, {}), ("register", 200, {"keys": 2}), ("wr", 160, {"key-life": 300})],
)
def test_a_run_that_fits_ten_slots_keeps_its_keys(monkeypatch, workload, rate, options):
    def slot(key):
        return re.sub(r"\d+", lambda number: str(int(number[0]) % 10), key)

    get, put = Txn.get, Txn.put
    monkeypatch.setattr(Txn, "get", lambda txn, key: get(txn, slot(key)))
    monkeypatch.setattr(Txn, "put", lambda txn, key, value: put(txn, slot(key), value))
    finished = run(workload=workload, rate=rate, time_limit=5, options=options)
    assert finished.valid, str(finished)
    assert "in one place" in unchecked(finished.result)[0]


@pytest.mark.parametrize(
    ("options", "verdict"), [({}, "valid"), ({"check-durability": True}, "invalid")]
)
def test_keys_may_expire_unless_durability_is_requested(options, verdict):
    used_at = {}

    class Expiring(Session):
        async def get(self, key):
            if self.store.now() > used_at.get(key, 0) + 3:
                return None
            used_at[key] = self.store.now()
            return await super().get(key)

        async def put(self, key, value):
            used_at[key] = self.store.now()
            await super().put(key, value)

    finished = run(Expiring, rate=50, time_limit=5, options=options)
    assert finished.verdict == verdict, str(finished)
    assert ("keys expire within" in str(finished)) == (verdict == "valid")


@pytest.mark.parametrize(
    ("serves_reads", "faults", "verdict", "written"),
    [(False, KILL, "valid", 1), (True, KILL, "unknown", 0), (True, {}, "valid", 0)],
)
def test_a_slow_start_does_not_disable_them(serves_reads, faults, verdict, written):
    class Starting(Session):
        async def get(self, key):
            if self.store.now() < 5 and not serves_reads:
                raise Definite("unavailable")
            return await super().get(key)

        async def put(self, key, value):
            if self.store.now() < 5:
                raise Definite("unavailable")
            await super().put(key, value)

    finished = run(Starting, **faults | {"time_limit": 9}, options={"min-response-fraction": 0})
    assert (finished.verdict, stats(finished)["written"]) == (verdict, written), str(finished)
    assert ("is_ready" in advice_for(finished.result)) == (verdict == "unknown")


def test_a_client_with_a_single_queue_never_dequeues_a_witness():
    class OneQueue(Session):
        async def enqueue(self, queue, element):
            await super().enqueue("queue-0", element)

        async def drain(self, queue):
            elements = await super().drain("queue-0")  # this leaves them in the store
            await self.put("queue-0", [])
            return elements

    finished = run(OneQueue, "queue", options={"keys": 1})
    assert finished.valid, str(finished)
    assert "in one place" in unchecked(finished.result)[0]


def test_an_export_for_jepsen_keeps_a_lost_key(tmp_path):
    with (tmp_path / "history.edn").open("w") as file:
        write_lines(file, for_jepsen(run(hiding(lambda node, now: True)).history))
    result = sb.check(tmp_path / "history.edn", model="register")
    assert [anomaly.kind for anomaly in result.anomalies] == ["lost-witness"]


def test_a_crash_without_them_is_stated_and_a_plugin_can_request_them():
    def plugin(spec):
        return replace(register(spec), generator=kv_ops(read=1, write=1, cas=0))

    assert unchecked(run(plugin=plugin).result) == []
    assert "has no witness keys" in unchecked(run(plugin=plugin, **KILL).result)[0]
    assert stats(run(plugin=plugin, options={"check-durability": True}))["found"] == 1


def test_a_crash_of_a_lock_service_is_stated():
    class Locks(Session):
        async def acquire(self, name):
            if holders.setdefault(name, self) is not self:
                raise Definite("lock-held")

        async def release(self, name):
            del holders[name]

    holders = {}
    finished = run(Locks, "lock", options={"locks": "service"}, **KILL)
    assert "has no witness keys" in unchecked(finished.result)[0]


def test_the_check_of_a_history_file_reports_a_lost_key():
    assert sb.check(run().history, model="register").verdict == "valid"
    result = sb.check(run(hiding(lambda node, now: True)).history, model="register")
    assert [anomaly.kind for anomaly in result.anomalies] == ["lost-witness"]
    assert "check-durability=false" in str(verdict_text(result).evidence)


@pytest.mark.parametrize(
    ("options", "verdict"),
    [
        ({"guarantee": "bounded-staleness", "staleness-bound": 5}, "valid"),
        (EVENTUAL | {"catch-up-seconds": 100}, "valid"),
        (EVENTUAL | {"converge-seconds": 100}, "valid"),
        (EVENTUAL, "invalid"),
    ],
)
def test_replicas_may_converge_as_slowly_as_the_options_allow(options, verdict):
    writes = []

    class Delayed(Session):
        async def get(self, key):
            until = self.store.now() - (3 if self.node == "n2" else 0)
            values = [value for at, name, value in writes if name == key and at <= until]
            return values[-1] if values else None

        async def put(self, key, value):
            writes.append((self.store.now(), key, value))

    finished = run(Delayed, options=options)
    assert finished.verdict == verdict, str(finished)
    assert ("raise --option converge-seconds" in str(finished)) == (verdict == "invalid")


@pytest.mark.parametrize(
    ("options", "time_limit", "written"),
    [
        ({"guarantee": "bounded-staleness", "staleness-bound": 15}, 4, 1),
        (EVENTUAL | {"converge-seconds": 15}, 4, 1),
        (EVENTUAL | {"converge-seconds": 1}, 3, 0),
    ],
)
def test_a_write_that_arrives_late_is_not_lost(monkeypatch, options, time_limit, written):
    monkeypatch.setattr(witness_keys, "_OWN_KEYS_MAX", WITNESS_KEY)

    class Late(Session):
        async def get(self, key):
            if int(key) == WITNESS_KEY and self.store.now() < 12:
                return None
            return await super().get(key)

    finished = run(Late, options=options, time_limit=time_limit)
    assert (finished.kinds, stats(finished)["written"]) == (set(), written), str(finished)


def test_a_run_without_writes_gets_advice_about_its_option():
    assert "set --option read-share" in str(run(options={"read-share": 1}))


def test_a_write_with_an_unknown_outcome_is_repeated():
    class Late(Session):
        async def put(self, key, value):
            if int(key) == WITNESS_KEY and self.node != "n3":
                raise Undetermined("timeout")
            await super().put(key, value)

    finished = run(Late)
    assert finished.valid
    assert stats(finished)["found"] == 1


def test_a_test_with_fixed_keys_uses_no_others_unless_it_allows_them():
    fixed = {"keys": 1, "ops-per-key-min": 10**6, "ops-per-key-max": 10**6}
    assert "check-durability=true" in unchecked(run(options=fixed).result)[0]
    assert stats(run(options=fixed | {"check-durability": True}))["found"] == 1


def test_volatile_systems_have_none():
    assert stats(run(options={"check-durability": False})) is None


def test_simulated_minitikv_detects_a_total_loss_without_them(monkeypatch):
    kill = SimNode.kill

    async def kill_and_erase(node):
        await kill(node)
        node.disk._files.clear()

    monkeypatch.setattr(SimNode, "kill", kill_and_erase)
    nodes = ("n1", "n2", "n3")
    schedule = (
        ScheduledFault(time_ns=3 * 10**9, f="start-kill", targets=nodes, id="all"),
        ScheduledFault(time_ns=4 * 10**9, f="stop-kill", id="all"),
    )
    spec = TestSpec(
        workload="register", substrate="sim", nodes=nodes, rate_hz=3, time_limit_s=5
    )
    finished = run_in_memory(replace(spec, schedule=schedule), catalogs.builtin())
    assert "lost-entries" in finished.kinds


@pytest.mark.parametrize(
    ("change", "inherits"),
    [
        ({"name": "mine"}, True),
        ({"generator": kv_ops(read=1, write=1)}, False),
        ({"client": lambda opener: KvClient(opener)}, False),
        ({"checkers": {}}, False),
    ],
)
def test_a_plugin_inherits_them_only_with_the_same_operations_and_checkers(change, inherits):
    finished = run(plugin=lambda spec: replace(register(spec), **change))
    assert (stats(finished) is not None) == inherits


@pytest.mark.parametrize(("outcome", "verdict"), [("twice", "valid"), ("timeout", "unknown")])
def test_a_drain_that_repeats_or_drops_its_response_is_not_a_loss(outcome, verdict):
    class Unreliable(Session):
        async def drain(self, queue):
            elements = await super().drain(queue)
            if int(queue.partition("-")[2]) < FIRST_KEY or self.store.now() < 1:
                return elements
            if outcome == "timeout" and elements:
                raise Undetermined("timeout")
            return elements * 2

    assert run(Unreliable, "queue").verdict == verdict


@pytest.mark.parametrize(("takes_effect", "verdict"), [(False, "valid"), (True, "unknown")])
def test_a_drain_with_an_unknown_outcome_is_retried(takes_effect, verdict):
    class Electing(Session):
        async def drain(self, queue):
            is_witness = int(queue.partition("-")[2]) >= FIRST_KEY
            if is_witness and 1 < self.store.now() < SECONDS + 5:
                if takes_effect:
                    await self.put(queue, [])
                raise Undetermined("timeout")
            return await super().drain(queue)

    finished = run(Electing, "queue")
    assert finished.verdict == verdict, str(finished)


@pytest.mark.parametrize(("until_s", "verdict"), [(9, "valid"), (1000, "unknown")])
def test_kafka_reads_each_node_until_it_returns_the_last_offset(until_s, verdict):
    class Lagging(Session):
        async def call(self, kind, *results, **fields):
            if kind == "poll" and self.node == "n2" and self.store.now() < until_s:
                await asyncio.sleep(0.001)
                return {"msgs": {}}
            return await super().call(kind, *results, **fields)

    finished = run(Lagging, "kafka")
    assert finished.verdict == verdict, str(finished)
    assert unchecked(finished.result) == [] or "n2 may have lost it" in finished.result.summary


@pytest.mark.parametrize("option", [{"txn-mode": "pessimistic"}, {"requests": "varied"}])
def test_witness_transactions_do_not_make_minitikv_invalid(option):
    settings = {"workload": "monotonic", "on": "sim", "nodes": 1, "time_limit": 1, "seed": 1}
    spec = make_spec({**settings, "rate": 20, "options": option}, catalogs.builtin())
    assert run_in_memory(spec, catalogs.builtin()).result.verdict == "valid"
