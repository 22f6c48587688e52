"""File models compared with simple oracles, on random histories in Jepsen and Maelstrom formats.

Each generator simulates a system that is sometimes wrong.  It records the history, and returns the
verdict that follows directly from the definition of the property.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import combinations, product
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.errors import BadOperation
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner import catalog

MODELS = catalog.builtin().models
FINAL = {"final?": True}


class Recorder:
    """Records sequential operations.  A client gets a new process after an unknown outcome."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.ops: list[Op] = []
        self._processes = [0, 1, 2]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def outcome(self) -> tuple[str, bool]:
        """Draw the type of a completion, and whether the operation took effect."""
        kind = self.random.choice(["ok"] * 5 + ["fail", "info"])
        return kind, kind == "ok" or (kind == "info" and self.chance(0.5))

    def call(
        self,
        f: str,
        value: Any,
        result: Any,
        kind: Any = "ok",
        client: int = -1,
        ext: Any = None,
    ) -> None:
        client = self.random.randrange(3) if client < 0 else client
        process = self._processes[client]
        self.ops.append(Op(process=process, type="invoke", f=f, value=value, ext=ext))
        result = result if kind == "ok" else value
        self.ops.append(Op(process=process, type=kind, f=f, value=result, ext=ext))
        self._processes[client] += 3 * (kind == "info")


def verdict_of(is_valid: bool) -> str:
    return "valid" if is_valid else "invalid"


def bank(r: Recorder) -> str:
    balances = {"0": 6, "1": 3, "2": 0}
    reads = [dict(balances)]
    r.call("read", None, reads[0])
    for _ in range(8):
        source, target = r.random.sample(sorted(balances), 2)
        amount, (kind, applied) = r.random.randint(1, 3), r.outcome()
        transfer = {"from": int(source), "to": int(target), "amount": amount}
        if balances[source] < amount and r.chance(0.9):
            kind, applied = "fail", False
        r.call("transfer", transfer, transfer, kind)
        balances[source] -= amount * applied
        balances[target] += amount * (applied and r.chance(0.95))
        reads.append(dict(balances))
        r.call("read", None, reads[-1])
    return verdict_of(all(sum(b.values()) == 9 and min(b.values()) >= 0 for b in reads))


def counter(r: Recorder, least: int) -> str:
    r.call("add", 1, 1)
    certain, possible, total = 1, [], 1
    for _ in range(6):
        delta, (kind, applied) = r.random.randint(least, 5), r.outcome()
        r.call("add", delta, delta, kind)
        certain += delta * (kind == "ok")
        possible += [(0, delta)] * (kind == "info")
        total += delta * applied
        r.call("read", None, r.random.choice([0, total]))
    reads = [total + r.chance(0.2) * r.random.randint(-3, 3) for _ in range(3)]
    for client, value in enumerate(reads):
        r.call("read", None, value, client=client, ext=FINAL)
    return verdict_of(set(reads) <= {certain + sum(choice) for choice in product(*possible)})


def replicated_set(r: Recorder, f: str, ext: Any) -> str:
    r.call(f, 0, 0)
    required, allowed, stored = {0}, {0}, {0}
    for element in range(1, 7):
        kind, applied = r.outcome()
        r.call(f, element, element, kind)
        allowed |= {element} if kind != "fail" else set()
        stored |= {element} if applied else set()
    r.call("read", None, sorted(stored))
    r.call(f, 7, 7)
    stored.add(7)
    required, allowed = set(stored), allowed | {7}
    reads = [stored ^ {r.random.randrange(9)} if r.chance(0.2) else stored for _ in range(3)]
    for client, elements in enumerate(reads):
        r.call("read", None, sorted(elements), client=client, ext=ext)
    if not all(required <= elements <= allowed for elements in reads):
        return "invalid"
    return "valid" if reads[0] == reads[1] == reads[2] else "unknown"


def set_full(r: Recorder) -> str:
    r.call("add", 0, 0)
    r.call("read", None, [0])
    known, allowed, stored, is_valid = {0}, {0}, {0}, True
    for element in range(1, 7):
        kind, applied = r.outcome()
        r.call("add", element, element, kind)
        allowed |= {element} if kind != "fail" else set()
        stored |= {element} if applied else set()
        read = stored ^ {r.random.randrange(1, 8)} if r.chance(0.25) else set(stored)
        r.call("read", None, sorted(read))
        known |= read | ({element} if kind == "ok" else set())
        is_valid &= read <= allowed
    return verdict_of(is_valid and known <= read)


def long_fork(r: Recorder) -> str:
    written: list[int] = []
    reads: list[tuple[int, set[int]]] = []
    for key in r.random.sample(range(6), 6):
        r.call("write", [["w", key, 1]], [["w", key, 1]])
        written.append(key)
        for _ in range(2):
            group = r.random.sample(range(key // 3 * 3, key // 3 * 3 + 3), 3)
            prefix = written[: r.random.randint(0, len(written))]
            seen = {k for k in group if k in prefix and r.chance(0.75)}
            results = [["r", k, 1 if k in seen else None] for k in group]
            r.call("read", [["r", k, None] for k in group], results)
            reads.append((key // 3, seen))
    pairs = combinations(reads, 2)
    return verdict_of(all(g != h or a <= b or b <= a for (g, a), (h, b) in pairs))


def total_queue(r: Recorder) -> str:
    acknowledged, attempted, taken = Counter([0]), {0}, Counter([0])
    r.call("enqueue", 0, 0)
    r.call("dequeue", None, 0)
    queue: list[int] = []
    for _ in range(8):
        element, (kind, applied) = r.random.randrange(1, 5), r.outcome()
        r.call("enqueue", element, element, kind)
        acknowledged[element] += kind == "ok"
        attempted |= {element} if kind != "fail" else set()
        queue += [element] * (applied and r.chance(0.9))
    r.random.shuffle(queue)
    queue += [r.random.randrange(6)] * r.chance(0.3)
    taken.update(queue)
    for _ in range(r.random.randint(0, len(queue))):
        r.call("dequeue", None, queue.pop())
    r.call("drain", None, queue)
    return verdict_of(acknowledged <= taken and taken.keys() <= attempted)


def kafka(r: Recorder) -> str:
    logs: dict[str, list[list[int]]] = {"a": [], "b": []}
    for message in range(8):
        key = "ab"[message % 2]
        record = [message * 2, message]
        kind, applied = r.outcome() if message > 1 else ("ok", True)
        r.call("send", [["send", key, message]], [["send", key, record]], kind)
        logs[key] += [record] * applied
    is_valid = True
    for client in range(3):
        r.call(
            "assign", ["a", "b"], ["a", "b"], client=client, ext={"seek-to-beginning?": True}
        )
        streams = {key: list(log) for key, log in logs.items()}
        stream = streams["a"]
        if client and r.chance(0.4):
            position = r.random.randrange(len(stream))
            stream[position : position + 1] = r.random.choice(
                [[], [stream[position]] * 2, [[stream[position][0], 99]]]
            )
        is_valid &= stream == logs["a"][: len(stream)]
        while any(streams.values()):
            size = r.random.randint(1, 3)
            polled = {key: records[:size] for key, records in streams.items() if records}
            r.call("poll", [["poll"]], [["poll", polled]], client=client)
            streams = {key: records[size:] for key, records in streams.items()}
    return verdict_of(is_valid)


def echo(r: Recorder) -> str:
    replies = [number + r.chance(0.2) for number in range(4)]
    for number, reply in enumerate(replies):
        r.call("echo", f"say {number}", {"type": "echo_ok", "echo": f"say {reply}"})
    return verdict_of(replies == list(range(4)))


def unique_ids(r: Recorder) -> str:
    ids = [[r.random.choice("ab"), r.random.randrange(6)] for _ in range(4)]
    for id_ in ids:
        r.call("generate", None, id_)
    return verdict_of(all(a != b for a, b in combinations(ids, 2)))


GENERATORS: dict[str, Callable[[Recorder], str]] = {
    "bank": bank,
    "g-counter": lambda r: counter(r, 0),
    "pn-counter": lambda r: counter(r, -5),
    "broadcast": lambda r: replicated_set(r, "broadcast", FINAL),
    "g-set": lambda r: replicated_set(r, "add", None),
    "set-full": set_full,
    "long-fork": long_fork,
    "total-queue": total_queue,
    "kafka": kafka,
    "echo": echo,
    "unique-ids": unique_ids,
}


@pytest.mark.parametrize("model", GENERATORS)
def test_verdict_matches_the_oracle(model: str) -> None:
    verdicts = Counter[str]()
    for seed in range(200):
        recorder = Recorder(seed)
        expected = GENERATORS[model](recorder)
        result = MODELS[model]().check(History(recorder.ops), {}, Budget())
        assert result.verdict == expected, (seed, result.summary)
        verdicts[expected] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) >= 20


JUNK: list[Any] = [
    None, True, False, -1, 1.5, 1 << 70, "", "r", [], {}, [None], [[]], [1, 2], [[1], [2]], {"a": []},
    [["r", 0, 1]], [["w", [], {}]], [["poll", 1]], [["send", 1]], [0, [[0, {}]]],
]  # fmt: skip


def damaged(value: Any, random: Random) -> Any:
    """Return the value with one part, at any depth, replaced by junk."""
    if isinstance(value, list | dict) and value and random.random() < 0.7:
        copy = value.copy()
        name = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
        copy[name] = damaged(value[name], random)
        return copy
    return random.choice(JUNK)


@pytest.mark.parametrize("model", GENERATORS)
def test_a_malformed_value_gives_a_verdict_or_names_its_event(model: str) -> None:
    rejected = 0
    for seed in range(300):
        recorder = Recorder(seed)
        GENERATORS[model](recorder)
        ops, random = recorder.ops, recorder.random
        position = random.randrange(len(ops)) // 2 * 2
        for index in random.choice([[position], [position + 1], [position, position + 1]]):
            value = damaged(ops[index].value, Random(seed))
            ops[index] = msgspec.structs.replace(ops[index], value=value)
        history = History(ops)
        try:
            msgspec.json.encode(MODELS[model]().check(history, {}, Budget()))
        except BadOperation as error:
            assert error.op == history[error.op.index], seed  # noqa: PT017
            assert error.problem.startswith("invalid value "), seed  # noqa: PT017
            rejected += 1
    assert rejected
