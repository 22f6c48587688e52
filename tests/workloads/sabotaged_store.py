"""A strictly serializable store for every vocabulary, which can be damaged in generic ways.

Every call is one atomic transaction on a log of commits. The damage applies to that log, and
therefore to any workload.
"""

import asyncio
import random
from itertools import count

from splitbrain import Deployment, Driver, SystemUnderTest
from splitbrain.checkers.transactions.evidence import TxnStep
from splitbrain.contracts.watch import WatchBatch, WatchEvent
from splitbrain.errors import Definite
from tests.workloads.object_methods import ObjectMethods

SECONDS = 2.0
_DURING = (0.5, 1.5)


class InMemory(Deployment):
    async def launch(self, start):
        self.system.now = lambda: self.testbed.time_ns() / 1e9
        self.system.random = random.Random(self.spec.seed)
        self.system.is_counter = self.spec.workload.endswith("counter")

    async def open_session(self, node, vocabulary):
        return Session(self.system, node)


class Store(SystemUnderTest):
    """Args:
    damage: ``twice`` repeats transactions, ``old`` serves reads from an old state, ``empty``
        erases node n2 after the main phase, ``wipe`` erases all data once in the middle of it,
        and an integer loses the commit with that timestamp.
    """

    Deployment = InMemory

    def __init__(self, level, *, timestamps=False, native=(), damage=None):
        self._level = level
        self.driver = Driver(timestamps=timestamps)
        self.damage = damage
        self.vocabularies = {"kv", "txn", "rpc", "watch", "predicate", "front-end", *native}
        self.vocabularies |= {"objects", "leased-keys"}
        self.commits, self.versions, self.clock = [], {}, count(1)
        self.has_readers = False
        self.committed_offsets = {}  # never damaged, because a log may lose them

    def consistency(self, spec):
        return {"watch": "linearizable", "queue": "fifo"}.get(spec.vocabulary, self._level)

    def suffers(self, damage):
        return self.damage == damage and _DURING[0] < self.now() < _DURING[1]

    def is_empty(self, node):
        return self.damage == "empty" and node == "n2" and self.now() > SECONDS

    def wipe_if_due(self):
        if self.damage == "wipe" and self.now() > SECONDS / 2:
            self.damage, self.versions = None, {}

    def commit(self, txn):
        ts = next(self.clock)
        if ts != self.damage:
            changes = {k: v for k, v in txn.writes.items() if v != txn.stored(k)}
            self.commits.append((ts, self.now(), changes))
            for key, value in txn.writes.items():
                self.versions.setdefault(key, []).append((ts, value))
        return ts


class Txn:
    def __init__(self, store, ts):
        self.store, self.ts, self.writes, self.steps = store, ts, {}, []

    def stored(self, key):
        versions = reversed(self.store.versions.get(key, ()))
        return next((value for ts, value in versions if ts <= self.ts), None)

    def value(self, key):
        return self.writes[key] if key in self.writes else self.stored(key)

    async def get(self, key):
        self.steps.append(TxnStep("get", key, self.value(key)))
        return self.value(key)

    async def put(self, key, value):
        self.steps.append(TxnStep("delete" if value is None else "put", key, value))
        self.writes[key] = value

    insert = put

    async def delete(self, key):
        await self.put(key, None)

    async def scan(self, start, end, limit=0):
        keys = sorted(key for key in {*self.store.versions, *self.writes} if start <= key < end)
        found = [(key, self.value(key)) for key in keys if self.value(key) is not None]
        self.steps.append(TxnStep("scan", [start, end, limit], found))
        return found

    async def cas(self, key, old, new, code="cas-mismatch"):
        if self.value(key) != old:
            raise Definite(code)
        await self.put(key, new)

    async def push(self, key, element):
        await self.put(key, [*(self.value(key) or ()), element])
        return len(self.value(key)) - 1

    async def take(self, key, number):
        elements = self.value(key) or []
        if number and not elements:
            raise Definite("empty")
        if number:
            await self.put(key, elements[1:])
        return elements[0] if number else elements

    async def row_step(self, step):
        f, (group, *rest), value = step
        if f != "select":
            old, new = {"insert": (None, value), "delete": (value, None)}.get(f, value)
            await self.cas(f"{group}/{rest[0]}", old, new, "row-changed")
            return value
        matches = {
            "all": lambda v: True,
            "=": lambda v: v == rest[1],
            "between": lambda v: rest[1] <= v <= rest[2],
            "mod": lambda v: v % rest[1] == rest[2],
        }[rest[0]]
        rows = await self.scan(f"{group}/", f"{group}/~")
        return [[int(key.partition("/")[2]), v] for key, v in rows if matches(v)]

    async def request(self, kind, fields):
        match kind:
            case "add" | "broadcast" if any(fields.values()):
                await self.push("all", *fields.values())
            case "read":
                added = self.value("all") or []
                return sum(added) if self.store.is_counter else added
            case "send":
                return await self.push(fields["key"], fields["msg"])
            case "poll":
                return {
                    log: [list(pair) for pair in enumerate(self.value(log) or ())][offset:]
                    for log, offset in fields["offsets"].items()
                }
            case "commit_offsets":
                self.store.committed_offsets.update(fields["offsets"])
            case "list_committed_offsets":
                return dict(self.store.committed_offsets)
        return fields.get("echo", {})


class Session(ObjectMethods):
    def __init__(self, store, node):
        self.store, self.node = store, node

    async def transact(self, body, options=None, footprint=None):
        store = self.store
        await asyncio.sleep(store.random.uniform(0.001, 0.005))
        store.wipe_if_due()
        start_ts, version = next(store.clock), options.version if options else 0
        txn = Txn(store, version or start_ts)
        value = await body(txn)
        store.has_readers |= not txn.writes
        # Damaged writers are easier to detect, so they are spared unless there are no readers.
        if not (txn.writes and store.has_readers) and (
            store.suffers("old") or store.is_empty(self.node)
        ):
            old = (ts for ts, time_s, _ in store.commits if time_s < store.now() - 0.3)
            txn = Txn(store, max(old, default=0) if store.damage == "old" else 0)
            value = await body(txn)
        commit_ts = store.commit(txn) if txn.writes else 0
        if txn.writes and store.suffers("twice"):
            self._repeat = asyncio.create_task(self._again(body))
        if footprint is not None and store.driver.timestamps:
            footprint.start_ts, footprint.commit_ts = start_ts, commit_ts
            footprint.steps, footprint.version = txn.steps, version
        await asyncio.sleep(store.random.uniform(0.001, 0.005))
        return value

    async def _again(self, body):
        await asyncio.sleep(0.2)
        txn = Txn(self.store, next(self.store.clock))
        try:
            await body(txn)
        except Definite:
            return
        self.store.commit(txn)

    async def timestamp(self):
        return next(self.store.clock)

    async def get(self, key):
        return await self.transact(lambda txn: txn.get(key))

    async def put(self, key, value):
        await self.transact(lambda txn: txn.put(key, value))

    async def delete(self, key):
        await self.put(key, None)

    async def cas(self, key, old, new):
        await self.transact(lambda txn: txn.cas(key, old, new))

    async def enqueue(self, queue, element):
        await self.transact(lambda txn: txn.push(queue, element))

    async def dequeue(self, queue):
        return await self.transact(lambda txn: txn.take(queue, 1))

    async def drain(self, queue):
        return await self.transact(lambda txn: txn.take(queue, 0))

    async def grant_lease(self, lease, ttl_s):
        await self.cas(lease, None, {"exists": True, "keys": {}})

    async def _change_lease(self, lease, change, *, needs_lease=True, revokes=False):
        async def body(txn):
            old = txn.value(lease) or {"exists": False, "keys": {}}
            if needs_lease and not old["exists"]:
                raise Definite("no-lease")
            exists = old["exists"] and not revokes
            keys = {n: tied for n, tied in (old["keys"] | change).items() if exists or not tied}
            await txn.put(lease, {"exists": exists, "keys": keys})

        await self.transact(body)

    async def revoke_lease(self, lease):
        await self._change_lease(lease, {}, revokes=True)

    async def put_lease_key(self, lease, number, is_attached):
        await self._change_lease(lease, {number: is_attached}, needs_lease=is_attached)

    async def lease_keys(self, lease):
        return list((await self.get(lease) or {}).get("keys", ()))

    async def send(self, log, message):
        return await self.transact(lambda txn: txn.push(log, message))

    async def poll(self, log, offset):
        return list(enumerate(await self.get(log) or ()))[offset:]

    async def commit_offset(self, log, offset):
        self.store.committed_offsets[log] = offset

    async def committed_offset(self, log):
        return self.store.committed_offsets.get(log)

    async def transact_rows(self, steps):
        async def body(txn):
            return [[*step[:2], await txn.row_step(step)] for step in steps]

        return await self.transact(body)

    async def call(self, kind, *results, **fields):
        return dict.fromkeys(
            results, await self.transact(lambda txn: txn.request(kind, fields))
        )

    async def watch(self, prefix, start):
        commits = self.store.commits
        first = start.revision or next(self.store.clock)
        position = sum(ts < first for ts, _, _ in commits)
        while True:
            progress = next(self.store.clock)
            new, position = commits[position:], len(commits)
            events = [
                WatchEvent(ts, key, value)
                for ts, _, changes in new
                for key, value in changes.items()
                if key.startswith(prefix) and not self.store.is_empty(self.node)
            ]
            yield WatchBatch(events, progress)
            await asyncio.sleep(0.05)

    async def close(self):
        pass
