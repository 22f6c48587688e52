"""The fast path for sorted files, which avoids numpy, finds the same order as ``reordering``."""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.errors import MalformedFile
from splitbrain.history import event_order
from splitbrain.history.event_order import FileEvents, order_events
from splitbrain.history.op import Op
from splitbrain.history.reordering import possible_orders


def random_file(random: Random) -> FileEvents:
    """Generate a few events of three clients, with indexes and times that mostly ascend."""
    numbers = {
        "none": lambda _: -1,
        "ascending": lambda last: last + random.randrange(1, 3),
        "equal": lambda last: last + random.randrange(2),
        "any": lambda _: random.randrange(-1, 6),
    }
    index_of, time_of = (numbers[random.choice([*numbers])] for _ in range(2))
    index, time_ns = random.choice((-1, 0, 3)), random.choice((-1, 0, 3))
    ops, indexes, open_processes = [], [], set()
    for _ in range(random.randrange(7)):
        index, time_ns, process = index_of(index), time_of(time_ns), random.randrange(3)
        kind = "ok" if process in open_processes else "invoke"
        open_processes ^= {process}
        ops.append(Op(time_ns=time_ns, process=process, type=kind, f="read"))
        indexes.append(index)
    return FileEvents(path="file", ops=ops, line_at=lambda at: at + 1, indexes=indexes)


def orders(find: Any, seed: int) -> Any:
    try:
        settled = find(random_file(Random(seed)))
    except MalformedFile as error:
        return str(error)
    return [list(order.history) for order in settled.orders], settled.notes, settled.untimed


def test_the_fast_path_produces_the_same_order() -> None:
    in_order = 0
    for seed in range(5_000):
        file = random_file(Random(seed))
        if file.ops and event_order._are_in_order(file):
            in_order += 1
            assert orders(order_events, seed) == orders(possible_orders, seed), seed
    assert in_order > 1_000
