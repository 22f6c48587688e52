"""Correct in-memory services, one for each model of `splitbrain check`. cliffs.py uses them.

`request` draws an operation, and `apply` executes it atomically. `damage` turns one correct result
into an anomaly, and returns None if that result offers no certain one.
"""

from __future__ import annotations

import heapq
import itertools
from collections import Counter, defaultdict, deque
from random import Random
from typing import Any, NamedTuple

KEYS = 10
OLD = 60
"""A result that is this many writes old is stale, even with 50 clients."""


class Keyword(str):
    """A string that EDN writes as a keyword."""


class Elements(list):
    """A list that EDN writes as a set."""


class Request(NamedTuple):
    f: str
    value: Any = None
    key: Any = None


class Response(NamedTuple):
    type: str
    value: Any = None
    fields: dict[str, Any] | None = None


def ok(value: Any = None, **fields: Any) -> Response:
    return Response("ok", value, fields)


class Service:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.numbers = itertools.count(1)
        self.reset()

    def reset(self) -> None:
        """Create the initial state."""

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def may_time_out(self, request: Request) -> bool:
        return True

    def request(self, process: int) -> Request:
        raise NotImplementedError

    def apply(self, request: Request, process: int) -> Response:
        raise NotImplementedError

    def damage(self, request: Request, value: Any) -> Response | None:
        raise NotImplementedError

    def final_requests(self) -> list[Request]:
        return []


# --- registers and counters ---------------------------------------------------------------------


class Register(Service):
    def reset(self):
        self.versions = defaultdict(lambda: [None])

    def request(self, process):
        key = self.random.randrange(KEYS)
        if self.chance(0.5):
            return Request("read", None, key)
        return self.update(key)

    def update(self, key):
        return Request("write", next(self.numbers), key)

    def apply(self, request, process):
        versions = self.versions[request.key]
        if request.f == "read":
            return ok(versions[-1])
        if request.f == "write":
            versions.append(request.value)
        elif request.f == "append":
            versions.append((versions[-1] or "") + request.value)
        elif versions[-1] == request.value[0]:
            versions.append(request.value[1])
        else:
            return Response("fail", request.value)
        return ok(request.value)

    def damage(self, request, value):
        versions = self.versions[request.key]
        if request.f == "read" and len(versions) > OLD:
            return ok(versions[-OLD])
        return None


class CasRegister(Register):
    def update(self, key):
        current = self.versions[key][-1]
        if current is None or self.chance(0.5):
            return super().update(key)
        return Request("cas", [current, next(self.numbers)], key)


class Strings(Register):
    def update(self, key):
        f = "write" if self.chance(0.1) else "append"
        return Request(f, f"<{next(self.numbers)}>", key)


class VersionedPuts(Register):
    def update(self, key):
        version = len(self.versions[key]) - 1
        return Request("put", self.entry(next(self.numbers), version), key)

    def entry(self, value, version):
        return {Keyword("value"): value, Keyword("version"): version}

    def apply(self, request, process):
        versions = self.versions[request.key]
        if request.f == "read":
            return ok(versions[-1])
        if request.value["version"] != len(versions) - 1:
            return ok("ErrVersion")
        versions.append(self.entry(request.value["value"], len(versions)))
        return ok("OK")

    def damage(self, request, value):
        return ok(self.versions[request.key][1]) if request.f == "read" else None


class Total(Service):
    amounts = (1, 2, 3, 4, 5)

    def reset(self):
        self.total = 0

    def request(self, process):
        if self.chance(0.5):
            return Request("read")
        return Request("add", self.random.choice(self.amounts))

    def apply(self, request, process):
        if request.f == "read":
            return ok(self.total)
        self.total += request.value
        return ok(request.value)

    def damage(self, request, value):
        return ok(value * 2 + 1_000_000) if request.f == "read" else None

    def final_requests(self):
        return [Request("read")]


class StaleTotal(Total):
    def damage(self, request, value):
        return ok(value // 2) if request.f == "read" else None


class SignedTotal(Total):
    amounts = (-3, -1, 1, 2, 4)


class Monotonic(Service):
    def request(self, process):
        return Request("inc")

    def apply(self, request, process):
        value = next(self.numbers)
        return ok(value, commit_ts=value)

    def damage(self, request, value):
        return ok(0, commit_ts=value)


class UniqueIds(Service):
    def request(self, process):
        return Request("generate")

    def apply(self, request, process):
        return ok(next(self.numbers))

    def damage(self, request, value):
        return ok(1)


class Echo(Service):
    def request(self, process):
        return Request("echo", f"text {next(self.numbers)}")

    def apply(self, request, process):
        return ok(request.value)

    def damage(self, request, value):
        return ok("other text")


# --- collections --------------------------------------------------------------------------------


class Queue(Service):
    put, take = "enqueue", "dequeue"

    def reset(self):
        self.elements = deque()
        self.taken = []

    def request(self, process):
        if self.chance(0.5):
            return Request(self.take)
        return Request(self.put, next(self.numbers))

    def remove(self):
        return self.elements.popleft()

    def apply(self, request, process):
        if request.f == self.put:
            self.elements.append(request.value)
            return ok(request.value)
        if request.f == "drain":
            return ok(list(self.elements))
        if not self.elements:
            return ok(None)
        self.taken.append(self.remove())
        return ok(self.taken[-1])

    def damage(self, request, value):
        return ok(-1) if request.f == self.take else None


class DrainedQueue(Queue):
    def final_requests(self):
        return [Request("drain")]


class UnorderedQueue(Queue):
    def remove(self):
        self.elements.rotate(self.random.randrange(len(self.elements)))
        return self.elements.pop()


class PriorityQueue(Queue):
    def request(self, process):
        if self.chance(0.5):
            return Request(self.take)
        return Request(self.put, self.random.randrange(100) * 10**7 + next(self.numbers))

    def remove(self):
        [smallest] = heapq.nsmallest(1, self.elements)
        self.elements.remove(smallest)
        return smallest


class Stack(Queue):
    put, take = "push", "pop"

    def remove(self):
        return self.elements.pop()


class GrowingSet(Service):
    add = "add"

    def reset(self):
        self.elements = []

    def request(self, process):
        if self.chance(0.005):
            return Request("read")
        return Request(self.add, next(self.numbers))

    def apply(self, request, process):
        if request.f == "read":
            return ok(Elements(self.elements))
        self.elements.append(request.value)
        return ok(request.value)

    def damage(self, request, value):
        if request.f == "read":
            return None
        self.elements.remove(value)
        return ok(value)

    def final_requests(self):
        return [Request("read")]


class Broadcast(GrowingSet):
    add = "broadcast"


# --- locks --------------------------------------------------------------------------------------


class Lock(Service):
    """The locks are replaced regularly, because a holder that has timed out never releases its own."""

    locks, permits = 5, 1

    def reset(self):
        self.holders = defaultdict(list)
        self.held = {}
        self.requests = 0

    def request(self, process):
        self.requests += 1
        if process in self.held:
            return Request("release", None, self.held[process])
        return Request("acquire", None, self.requests // 450 * KEYS + process % self.locks)

    def apply(self, request, process):
        holders = self.holders[request.key]
        if request.f == "release":
            holders.remove(process)
            del self.held[process]
            return ok()
        if len(holders) == self.permits:
            return Response("fail")
        holders.append(process)
        self.held[process] = request.key
        return ok(self.token())

    def token(self):
        return None

    def damage(self, request, value):
        """Let one process keep the lock, while the others can acquire it."""
        if request.f == "release":
            return Response("fail")
        return None


class FencedLock(Lock):
    def token(self):
        return next(self.numbers)


class Semaphore(Lock):
    locks, permits = 2, 2

    def damage(self, request, value):
        """Release a permit that was never granted. A leaked one might not be missed."""
        if request.f == "acquire":
            return Response("fail")
        return None


# --- transactions -------------------------------------------------------------------------------

READ = Keyword("r")


class Registers(Service):
    """Transactions on ten active keys. A key is retired after `lifetime` writes."""

    write = Keyword("w")
    lifetime = 32

    def reset(self):
        self.versions = defaultdict(list)
        self.active = list(range(KEYS))
        self.writes = Counter()

    def request(self, process):
        steps = []
        for slot in self.random.sample(range(KEYS), self.random.randint(1, 4)):
            key = self.active[slot]
            if self.chance(0.5):
                steps.append([READ, key, None])
                continue
            steps.append([self.write, key, next(self.numbers)])
            self.writes[key] += 1
            if self.writes[key] == self.lifetime:
                self.active[slot] = key + KEYS
        return Request("txn", steps)

    def read(self, versions):
        return versions[-1] if versions else None

    def apply(self, request, process):
        steps = []
        for f, key, value in request.value:
            if f == READ:
                steps.append([f, key, self.read(self.versions[key])])
            else:
                self.versions[key].append(value)
                steps.append([f, key, value])
        return ok(steps)

    def damage(self, request, value):
        """Return an old version of one key, in a transaction that also reads others."""
        reads = [step for step in value if step[0] == READ]
        if len(reads) < 3 or len(self.versions[reads[0][1]]) < 20:
            return None
        reads[0][2] = self.read(self.versions[reads[0][1]][:2])
        return ok(value)

    def final_requests(self):
        return [Request("txn", [[READ, key, None]]) for key in self.active]


class LongLivedRegisters(Registers):
    lifetime = 0


class Lists(Registers):
    write = Keyword("append")

    def read(self, versions):
        return list(versions)


class Rows(Service):
    """Inserts and selects, on groups of about 60 transactions."""

    def reset(self):
        self.groups = defaultdict(list)
        self.requests = 0

    def request(self, process):
        self.requests += 1
        group = self.requests // 300 * 5 + self.random.randrange(5)
        steps = []
        for _ in range(self.random.randint(1, 3)):
            if self.chance(0.5):
                condition = [group, Keyword("mod"), 2, self.random.randrange(2)]
                steps.append([Keyword("select"), condition, None])
            else:
                row = [group, next(self.numbers)]
                steps.append([Keyword("insert"), row, row[1]])
        return Request("txn", steps)

    def apply(self, request, process):
        steps = []
        for f, target, value in request.value:
            rows = self.groups[target[0]]
            if f == "insert":
                rows.append(value)
                steps.append([f, target, value])
            else:
                steps.append([f, target, [[row, row] for row in rows if row % 2 == target[3]]])
        return ok(steps)

    def damage(self, request, value):
        f, _, rows = value[0]
        if f != "select" or len(rows) < 15:
            return None
        del rows[:3]
        return ok(value)


class Bank(Service):
    def reset(self):
        self.balances = dict.fromkeys(range(5), 20)

    def request(self, process):
        if self.chance(0.5):
            return Request("read")
        values = (*self.random.sample(range(5), 2), self.random.randint(1, 5))
        names = map(Keyword, ("from", "to", "amount"))
        return Request("transfer", dict(zip(names, values, strict=True)))

    def apply(self, request, process):
        if request.f == "read":
            return ok(dict(self.balances))
        source, target, amount = request.value.values()
        if self.balances[source] < amount:
            return Response("fail", request.value)
        self.balances[source] -= amount
        self.balances[target] += amount
        return ok(request.value)

    def damage(self, request, value):
        return ok({**value, 0: value[0] + 1}) if request.f == "read" else None


class LongFork(Service):
    def reset(self):
        self.written = set()
        self.key = -1

    def request(self, process):
        if self.chance(0.5):
            self.key += 1
            return Request("write", [[Keyword("w"), self.key, 1]])
        first = max(0, self.key) // 2 * 2
        return Request("read", [[READ, first, None], [READ, first + 1, None]])

    def apply(self, request, process):
        if request.f == "write":
            self.written.add(request.value[0][1])
            return ok(request.value)
        return ok([[f, key, 1 if key in self.written else None] for f, key, _ in request.value])

    def damage(self, request, value):
        return ok([[READ, value[0][1], 2], value[1]]) if request.f == "read" else None


class WriteSkew(Service):
    def reset(self):
        self.flags = defaultdict(lambda: [True, True])

    def request(self, process):
        f = self.random.choice(("leave", "return", "read"))
        member = None if f == "read" else self.random.randrange(2)
        return Request(f, member, self.random.randrange(KEYS))

    def apply(self, request, process):
        flags = self.flags[request.key]
        if request.f == "read":
            return ok(list(flags))
        if request.f == "leave" and not all(flags):
            return Response("fail", request.value)
        flags[request.value] = request.f == "return"
        return ok(request.value)

    def damage(self, request, value):
        return ok([False, False]) if request.f == "read" else None


class Snapshots(Service):
    def reset(self):
        self.versions = [0]

    def request(self, process):
        return Request("read") if self.chance(0.5) else Request("write", next(self.numbers))

    def apply(self, request, process):
        if request.f == "write":
            self.versions.append(request.value)
            return ok(request.value)
        return ok([[self.versions[-1]] * 4] * 2)

    def damage(self, request, value):
        return ok([[*value[0][1:], 0], value[1]]) if request.f == "read" else None


class Versioned(Snapshots):
    def request(self, process):
        if self.chance(0.2):
            return Request("write", next(self.numbers), 0)
        return Request("read-at", [self.random.randrange(len(self.versions)), None], 0)

    def apply(self, request, process):
        if request.f == "write":
            return super().apply(request, process)
        timestamp = request.value[0]
        return ok([timestamp, self.versions[timestamp]])

    def damage(self, request, value):
        is_often_read = request.f == "read-at" and value[0] < len(self.versions) // 10
        return ok([value[0], -1]) if is_often_read else None


# --- logs ---------------------------------------------------------------------------------------


class Kafka(Service):
    """Four logs. A new consumer starts near the end of each."""

    def reset(self):
        self.logs = {key: [] for key in range(4)}
        self.positions = defaultdict(dict)
        self.is_final = False

    def request(self, process):
        if self.chance(0.3):
            return Request("poll", [[Keyword("poll")]])
        return Request(
            "send", [[Keyword("send"), self.random.randrange(4), next(self.numbers)]]
        )

    def apply(self, request, process):
        if request.f == "send":
            f, key, message = request.value[0]
            self.logs[key].append([len(self.logs[key]), message])
            return ok([[f, key, self.logs[key][-1]]])
        positions, messages = self.positions[process], {}
        for key, log in self.logs.items():
            start = positions.get(key, 0 if self.is_final else max(0, len(log) - 3))
            if log[start:]:
                messages[key], positions[key] = log[start:], len(log)
        return ok([[Keyword("poll"), messages]])

    def damage(self, request, value):
        if request.f == "poll":
            for messages in value[0][1].values():
                if len(messages) > 2:
                    del messages[1]
                    return ok(value)
        return None

    def final_requests(self):
        self.is_final = True
        return [Request("poll", [[Keyword("poll")]])]


class Watch(Service):
    """Process 0 watches, and all others write."""

    def reset(self):
        self.changes = []
        self.delivered = None

    def may_time_out(self, request):
        return request.f == "write"

    def request(self, process):
        if process == 0:
            return Request("watch" if self.delivered is None else "poll")
        return Request("write", next(self.numbers), f"k{self.random.randrange(KEYS)}")

    def apply(self, request, process):
        if request.f == "write":
            self.changes.append([len(self.changes) + 1, request.key, request.value])
            return ok(request.value, revision=len(self.changes))
        entries = []
        if request.f == "watch":
            entries.append({Keyword("start"): {Keyword("revision"): 1}})
        events, self.delivered = self.changes[self.delivered or 0 :], len(self.changes)
        entries.append({Keyword("events"): events, Keyword("progress"): self.delivered})
        return ok(entries)

    def damage(self, request, value):
        if request.f != "poll" or len(value[0]["events"]) < 3:
            return None
        del value[0]["events"][1]
        return ok(value)

    def final_requests(self):
        return [Request("poll")]


CHECKS: dict[str, type[Service]] = {
    "register": Register,
    "cas-register": CasRegister,
    "kv": Strings,
    "versioned-kv": VersionedPuts,
    "multi-register": LongLivedRegisters,
    "counter": StaleTotal,
    "fifo-queue": DrainedQueue,
    "unordered-queue": UnorderedQueue,
    "priority-queue": PriorityQueue,
    "stack": Stack,
    "sequential-set": GrowingSet,
    "mutex": Lock,
    "lock": Lock,
    "reentrant-lock": Lock,
    "fenced-lock": FencedLock,
    "semaphore --initial 2": Semaphore,
    "bank --total 100": Bank,
    "set-full": GrowingSet,
    "g-set": GrowingSet,
    "broadcast": Broadcast,
    "g-counter": Total,
    "pn-counter": SignedTotal,
    "total-queue": DrainedQueue,
    "kafka": Kafka,
    "watch": Watch,
    "long-fork": LongFork,
    "write-skew": WriteSkew,
    "snapshot-reads": Snapshots,
    "versioned": Versioned,
    "monotonic": Monotonic,
    "unique-ids": UniqueIds,
    "echo": Echo,
    "list-append --level serializable": Lists,
    "list-append --level strong-session-snapshot-isolation": Lists,
    "rw-register --level strict-serializable": Registers,
    "rw-register --level serializable": LongLivedRegisters,
    "rw-register --level snapshot-isolation": LongLivedRegisters,
    "rw-register --level strong-session-causal": LongLivedRegisters,
    "predicate --level serializable": Rows,
}
"""The arguments after `--model`, and the service whose histories they check."""
