"""The workload models: a correct system for each, and its invariant as the documentation states it."""

from collections import Counter
from functools import partial
from itertools import combinations, pairwise, permutations, product

from tests.checkers.watch.oracle import is_possible

from .histories import (
    CLIENTS,
    Malformed,
    Operation,
    Subject,
    attempted,
    draw,
    draw_status,
    events_of,
    succeeded,
)
from .objects import SUBJECTS as OBJECTS
from .objects import without_reads

FINAL = {"final?": True}


def bank(random):
    balances, operations = [4, 3, 2], []
    for _ in range(3):
        source, target = random.sample(range(3), 2)
        amount = min(balances[source], 2)
        balances[source] -= amount
        balances[target] += amount
        operations.append(
            draw(random, "transfer", {"from": source, "to": target, "amount": amount})
        )
        operations.append(draw(random, "read", None, balances.copy()))
    return operations


def keeps_total(operations):
    if any(
        max(op.value["from"], op.value["to"]) > 2 for op in operations if op.f == "transfer"
    ):
        raise Malformed
    reads = [op.result for op in succeeded(operations, "read")]
    return all(sum(read) == 9 and min(read) >= 0 and len(read) <= 3 for read in reads)


def accumulating(f, values, summary, ext, random):
    """Return adds and reads, followed by a last read of each client."""
    stored, operations = [], []
    for value in random.sample(values, 3):
        status, takes_effect = draw_status(random)
        stored += [value] * takes_effect
        operations.append(draw(random, f, value, status=status, overlap=random.randrange(2)))
        operations.append(draw(random, "read", None, summary(stored), overlap=0))
    return operations + [
        Operation("read", None, summary(stored), client=client, ext=ext)
        for client in range(CLIENTS)
    ]


def has_invented_element(operations, f):
    return any(
        Counter(read.result)
        - Counter(op.value for op in attempted(operations, f) if op.begin < read.end)
        for read in succeeded(operations, "read")
    )


def missing(read, operations, f):
    """Return the elements that were acknowledged or read before a read, but are not in its result."""
    earlier = [op for op in operations if op.precedes(read)]
    known = {element for op in earlier for element in ([op.value] if op.f == f else op.result)}
    return known - set(read.result)


def is_full_set(operations):
    misses = [missing(read, operations, "add") for read in succeeded(operations, "read")]
    is_genuine = not has_invented_element(operations, "add")
    return {False: is_genuine and not misses[-1], True: is_genuine and not any(misses)}


def converged(operations, f, is_complete):
    """Check the final reads. One that precedes an add, or another read of its client, is not final."""
    reads = succeeded(operations, "read")
    last = {read.process: read for read in reads}.values()
    wrong = [read for read in reads if (read.ext or read in last) and not is_complete(read)]
    adds = attempted(operations, f)
    if any(
        read.ext and read in last and all(add.end < read.begin for add in adds)
        for read in wrong
    ):
        return False
    is_early = any(read.ext and read.begin < add.end for read in reads for add in adds)
    return None if wrong or is_early else True


def is_replicated_set(f, operations):
    if has_invented_element(operations, f):
        return False
    return converged(operations, f, lambda read: not missing(read, operations, f))


def is_replicated_counter(operations):
    adds, reads = attempted(operations, "add"), succeeded(operations, "read")
    for read in reads:
        begun = [add.value for add in adds if add.begin < read.end]
        if not sum(min(n, 0) for n in begun) <= read.result <= sum(max(n, 0) for n in begun):
            return False
    amounts = [[add.value] if add.status == "ok" else [0, add.value] for add in adds]
    sums = set(map(sum, product(*amounts)))
    return converged(operations, "add", lambda read: read.result in sums)


def kafka(random):
    log, positions, operations = [], [0] * CLIENTS, []
    for message in range(4):
        log.append((2 * message, message))
        operations.append(draw(random, "send", (("send", "a", log[-1]),)))
        client = random.randrange(2)
        polled = {"a": log[positions[client] :]}
        operations.append(draw(random, "poll", (("poll", polled),), client=client))
        positions[client] = len(log)
    return operations


def kafka_request(micros):
    return [("poll",) if micro[0] == "poll" else (*micro[:2], micro[2][1]) for micro in micros]


def is_log(operations):
    def records(op):
        return op.value[0][1]["a"] if op.f == "poll" else [op.value[0][2]]

    messages = [records(op)[0][1] for op in operations if op.f == "send"]
    if len(set(messages)) < len(messages):
        raise Malformed
    sends, polls = succeeded(operations, "send"), succeeded(operations, "poll")
    log = sorted({record for op in sends + polls for record in records(op)})
    if any(a[0] == b[0] or a[1] == b[1] for a, b in combinations(log, 2)):
        return False
    for poll in polls:
        sent = {
            records(op)[0][1] for op in attempted(operations, "send") if op.begin < poll.end
        }
        if any(message not in sent for _, message in records(poll)):
            return False
    for process in {op.process for op in operations}:
        sent, polled = (
            [log.index(record) for op in ops if op.process == process for record in records(op)]
            for ops in (sends, polls)
        )
        if sent != sorted(sent) or any(b != a + 1 for a, b in pairwise(polled)):
            return False
    polled = sorted({record for op in polls for record in records(op)})
    return polled == log[: len(polled)]


def long_fork(random):
    state, operations = dict.fromkeys(range(3)), []
    for key in random.sample(range(3), 3):
        state[key] = 1
        operations.append(draw(random, "write", (("w", key, 1),)))
        operations.append(draw(random, "read", [("r", *item) for item in state.items()]))
    return operations


def has_no_fork(operations):
    reads = succeeded(operations, "read")
    groups = [sorted(key for _, key, _ in op.value) for op in reads]
    values = {op.value[0][1:] for op in attempted(operations, "write")}
    if any(group != [0, 1, 2] for group in groups) or len(dict(values)) < len(values):
        raise Malformed
    views = [{(key, value) for _, key, value in op.value if value is not None} for op in reads]
    for read, view in zip(reads, views, strict=True):
        if view - {
            op.value[0][1:] for op in attempted(operations, "write") if op.begin < read.end
        }:
            return False
    return all(a <= b or b <= a for a, b in combinations(views, 2))


def total_queue(random):
    queue, operations = [], []
    for element in range(4):
        status, takes_effect = draw_status(random)
        queue += [element] * takes_effect
        operations.append(
            draw(random, "enqueue", element, status=status, overlap=int(element < 2))
        )
        if queue and random.random() < 0.4:
            operations.append(draw(random, "dequeue", None, queue.pop(0), overlap=0))
    return [*operations, Operation("drain", None, queue)]


def is_total_queue(operations):
    takes = [(op, op.result) for op in succeeded(operations, "dequeue")]
    takes += [(op, element) for op in succeeded(operations, "drain") for element in op.result]
    taken, puts = Counter(element for _, element in takes), attempted(operations, "enqueue")
    is_genuine = all(
        any(put.value == element and put.begin < op.end for put in puts)
        for op, element in takes
    )
    lost = Counter(op.value for op in succeeded(operations, "enqueue")) - taken
    unknown = Counter(op.f for op in operations if op.status == "info")
    at_least_once = is_genuine and lost.total() <= unknown["dequeue"]
    exactly_once = at_least_once and taken <= Counter(op.value for op in puts)
    verdicts = {"at-least-once": at_least_once, "exactly-once": exactly_once}
    elements = [op.value for op in operations if op.f == "enqueue"]
    if len(set(elements)) == len(elements):
        is_fifo = OBJECTS["fifo-queue"].oracle(operations)
        # Unlike in a linearizable queue, a drain may leave elements for a later operation.
        may_leave = any(
            drain.begin < op.begin
            for drain in succeeded(operations, "drain")
            for op, _ in takes
        )
        verdicts["fifo"] = exactly_once and (is_fifo or (None if may_leave else False))
    return verdicts


def watch(random):
    operations = [Operation("watch", None, ({"start": {"revision": 1}},))]
    values, events = {}, []
    for revision in range(1, 5):
        key, value = random.randrange(2), 10 + revision
        operations.append(
            draw(
                random,
                "write",
                value,
                key=key,
                client=random.randint(1, 2),
                ext={"revision": revision},
            )
        )
        events.append((revision, key, value, values.get(key)))
        values[key] = value
        if revision % 2 == 0:
            operations.append(
                Operation("poll", None, [{"events": events, "progress": revision}])
            )
            events = []
    return operations


def is_feed(operations):
    changes = [(op.key, op.value) for op in operations if op.f == "write"]
    starts = succeeded(operations, "watch")
    if len(set(changes)) < len(changes) or not all(
        any(start.process == poll.process and start.precedes(poll) for start in starts)
        for poll in succeeded(operations, "poll")
    ):
        raise Malformed
    events = [{"ext": None} | event for event in events_of(operations, lambda value: value)]
    return {name: is_possible(events, name) for name in ("ordered", "linearizable", "atomic")}


def four_times(operation):
    return lambda random: [operation(random, number) for number in range(4)]


def each(f, is_right):
    return lambda operations: all(map(is_right, succeeded(operations, f)))


def each_pair(f, is_right):
    return lambda operations: all(
        is_right(*pair) for pair in permutations(succeeded(operations, f), 2)
    )


def is_snapshot(read):
    if not read.result or not all(read.result):
        raise Malformed
    return all(scan == [read.result[0][0]] * len(read.result[0]) for scan in read.result)


def increases(first, second):
    is_earlier = first.precedes(second) or first.ext["commit_ts"] < second.ext["commit_ts"]
    return first.result < second.result if is_earlier else first.result != second.result


def replicated_set(f):
    return Subject(
        partial(accumulating, f, range(4), list, FINAL), partial(is_replicated_set, f)
    )


def replicated_counter(amounts):
    return Subject(partial(accumulating, "add", amounts, sum, FINAL), is_replicated_counter)


FULL_SET = Subject(
    partial(accumulating, "add", range(4), list, None), is_full_set, "linearizable"
)
FLAGS = [(True, True), (True, False), (False, True)]
SUBJECTS = {
    "bank": Subject(bank, keeps_total, fixed_options={"total": 9, "accounts": 3}),
    "set": FULL_SET,
    "set-full": FULL_SET,
    "g-set": replicated_set("add"),
    "broadcast": replicated_set("broadcast"),
    "g-counter": replicated_counter(range(5)),
    "pn-counter": replicated_counter(range(-3, 4)),
    "kafka": Subject(kafka, is_log, request=kafka_request),
    "long-fork": Subject(long_fork, has_no_fork, request=without_reads),
    "total-queue": Subject(total_queue, is_total_queue, "guarantee"),
    "watch": Subject(watch, is_feed, "guarantee"),
    "echo": Subject(
        four_times(lambda random, n: draw(random, "echo", [n, 5], [n, 5])),
        each("echo", lambda op: op.result == op.value),
    ),
    "unique-ids": Subject(
        four_times(lambda random, n: draw(random, "generate", None, [n % 2, n // 2])),
        each_pair("generate", lambda a, b: a.result != b.result),
    ),
    "write-skew": Subject(
        four_times(lambda random, n: draw(random, "read", None, random.choice(FLAGS))),
        each("read", lambda op: op.result in FLAGS),
    ),
    "snapshot-reads": Subject(
        four_times(lambda random, n: draw(random, "read", None, [[n, n], [n, n]])),
        each("read", is_snapshot),
    ),
    "versioned": Subject(
        four_times(lambda random, n: draw(random, "read-at", (n % 2, n % 2), key=n // 3)),
        each_pair(
            "read-at",
            lambda a, b: (a.key, a.value[0]) != (b.key, b.value[0]) or a.value == b.value,
        ),
        request=lambda value: (value[0], None),
    ),
    "monotonic": Subject(
        four_times(
            lambda random, n: draw(random, "inc", None, 2 * n + 1, ext={"commit_ts": n + 1})
        ),
        each_pair("inc", increases),
    ),
}
