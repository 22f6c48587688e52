"""Compares the checkers of workloads, in the form that runs use, with brute force."""

from itertools import combinations, pairwise, permutations

import pytest

from splitbrain.checkers.workloads.counter import CounterChecker
from splitbrain.checkers.workloads.lock import HoldersChecker
from splitbrain.checkers.workloads.log import LogChecker
from splitbrain.checkers.workloads.queue import QueueChecker
from splitbrain.checkers.workloads.replicated_set import ReplicatedSetChecker

from .calls import (
    NODES,
    Call,
    attempted,
    call_at,
    compare,
    orders,
    subsets,
    succeeded,
    takes_effect,
    verdict,
    with_seeds,
)

SETTLE_S = 2


def lock_calls(random):
    """A holder repeats its release after a failure, unless the test ends first."""
    calls = []
    for token in range(3):
        calls.append(call_at(random, 3 * token, "acquire", token, key=random.choice([0, 0, 1])))
        is_held = calls[-1].status == "ok"
        while is_held and random.random() < 0.9:
            begin = calls[-1].end + random.expovariate(1)
            outcomes = [("ok", None), ("info", None), ("fail", "not-held"), ("fail", "aborted")]
            status, error = random.choice(outcomes)
            calls.append(
                Call(
                    "release",
                    begin,
                    begin + 0.5,
                    token,
                    token,
                    status,
                    error,
                    key=calls[-1].key,
                )
            )
            is_held = error == "aborted"
    return calls


def is_exclusive(calls, holder=None):
    """Try every order. A holder that learns that it has lost the lock has stopped using it."""
    return all(call.status == "info" for call in calls) or any(
        is_exclusive(
            [other for other in calls if other is not call],
            call.value if holder is None else None,
        )
        for call in calls
        if not any(other.precedes(call) for other in calls)
        and holder == (None if call.f == "acquire" else call.value)
    )


@with_seeds
def test_locks(seeds):
    def oracle(calls):
        calls = [call for call in calls if call.status != "fail" or call.error == "not-held"]
        locks = ([call for call in calls if call.key == key] for key in (0, 1))
        return verdict(all(map(is_exclusive, locks)), succeeded(calls, "acquire"))

    compare(seeds, lock_calls, HoldersChecker(), oracle)


def log_calls(random):
    log, calls, position = {}, [], 0
    for moment, message in enumerate("abc"):
        offset = max(log, default=-1) + 1 if random.random() < 0.8 else random.randrange(4)
        send = call_at(random, 2 * moment, "send", message, result=[offset, message])
        if takes_effect(random, send) or random.random() < 0.2:
            log[offset] = message
        if send.status == "ok" and not any(
            c.process == 0 and c.end > send.begin for c in calls
        ):
            send.process = random.choice([0, None])
        start = position if random.random() < 0.8 else random.randrange(4)
        polled = [[at, log[at]] for at in sorted(log) if at >= start and random.random() < 0.9]
        if random.random() < 0.1:
            polled.insert(random.randint(0, 1), [random.randrange(4), random.choice("abcz")])
        poll = call_at(random, 2 * moment + 1, "poll", result=[start, polled])
        position = polled[-1][0] + 1 if polled and poll.status == "ok" else position
        calls += [send, poll]
    return calls


def explains(log, calls):
    """Return whether a log of (offset, send) pairs has the results of all sends and polls."""
    offsets = {send: offset for offset, send in log}
    sends = succeeded(calls, "send")
    for poll in succeeded(calls, "poll"):
        start, polled = poll.result
        due = [
            [at, send.value] if send.begin < poll.end else None
            for at, send in log
            if at >= start
        ]
        if polled != due[: len(polled)]:
            return False
    return all(send.result[0] == offsets[send] for send in sends) and all(
        offsets[a] < offsets[b]
        for a, b in combinations(sends, 2)
        if a.process == b.process == 0
    )


def resumes_in_order(calls):
    polls = attempted(calls, "poll")
    return any(poll.status == "info" for poll in polls) or all(
        poll.result[0] == 0
        or any(
            offset + 1 >= poll.result[0]
            for other in polls
            if other is not poll and other.begin < poll.end
            for offset, _ in other.result[1]
        )
        for poll in polls
    )


@with_seeds
def test_logs(seeds):
    def oracle(calls):
        logs = (
            sorted(zip(offsets, sends, strict=True))
            for sends in subsets(attempted(calls, "send"))
            for offsets in permutations(range(6), len(sends))
        )
        polled = {message for poll in succeeded(calls, "poll") for _, message in poll.result[1]}
        return verdict(
            resumes_in_order(calls) and any(explains(log, calls) for log in logs),
            all(send.value in polled for send in succeeded(calls, "send")),
        )

    compare(seeds, log_calls, LogChecker(), oracle)


def queue_calls(random):
    """Return transactions that overlap in time, so that only their timestamps order them."""
    queue, calls = [], []
    for moment in range(1, 7):
        f = "dequeue" if len(queue) > random.randrange(2) else "enqueue"
        call = call_at(
            random, 0, f, moment if f == "enqueue" else None, ext={"commit_ts": moment}
        )
        if takes_effect(random, call):
            if f == "dequeue":
                call.result = queue.pop(0 if random.random() < 0.7 else -1)
            elif random.random() < 0.95:
                queue.append(moment)
        calls.append(call)
    if random.random() < 0.2:
        random.shuffle(queue)
    return [*calls, Call("drain", 50, 51, result=queue, ext={"commit_ts": 7})]


def is_fifo(calls, queue=()):
    """Try every position of the calls with an unknown outcome. The others are in commit order."""
    first = next(call for call in calls if call.status == "ok")
    if first.f == "drain" and first.result == list(queue):
        return True
    return any(
        is_fifo(
            [other for other in calls if other is not call],
            (*queue, call.value) if call.f == "enqueue" else queue[1:],
        )
        for call in calls
        if call.f != "drain" and (call is first or call.status == "info")
        if call.f == "enqueue" or call.status == "info" or queue[:1] == (call.result,)
    )


@with_seeds
def test_queues_with_commit_timestamps(seeds):
    compare(seeds, queue_calls, QueueChecker(), lambda calls: verdict(is_fifo(calls)))


def replicated_calls(random, values, summary):
    """Return adds, and then reads on two nodes that may lag or be wrong."""
    calls = [
        call_at(random, n, "add", value) for n, value in enumerate(random.sample(values, 3))
    ]
    calls[0].status = "ok"
    applied = [call.value for call in calls if takes_effect(random, call)]
    for node in NODES:
        moment = 3
        for _ in range(2):
            moment += 0.1 + random.expovariate(0.6)
            seen = {*applied} ^ ({random.choice(values)} if random.random() < 0.15 else set())
            calls.append(Call("read", moment, moment + 0.1, result=summary(seen), node=node))
    return calls


def last_reads(reads):
    return list({read.node: read for read in reads}.values())


@with_seeds
def test_replicated_sets(seeds):
    def oracle(calls):
        reads, adds = succeeded(calls, "read"), attempted(calls, "add")
        for read in reads:
            if set(read.result) - {add.value for add in adds if add.begin < read.end}:
                return "invalid"
        known = [(add, add.value) for add in adds if add.status == "ok"]
        known += [(read, element) for read in reads for element in read.result]
        ages = [
            read.begin - call.end
            for read in last_reads(reads)
            for call, element in known
            if element not in read.result
        ]
        return verdict(all(age < SETTLE_S for age in ages), not ages)

    checker = ReplicatedSetChecker(settle_s=SETTLE_S)
    compare(seeds, lambda random: replicated_calls(random, range(4), sorted), checker, oracle)


def sum_of(adds):
    return sum(add.value for add in adds)


@pytest.mark.parametrize("amounts", [[1, 2, 3, 4], [-2, -1, 1, 3]])
@with_seeds
def test_replicated_counters(seeds, amounts):
    def oracle(calls):
        reads, adds = succeeded(calls, "read"), attempted(calls, "add")
        for read in reads:
            begun = [add.value for add in adds if add.begin < read.end]
            sums = [sum(chosen) for n in range(4) for chosen in combinations(begun, n)]
            if not min(sums) <= read.result <= max(sums):
                return "invalid"
        quiet = max(add.end for add in adds if add.status == "ok")
        sums = set(map(sum_of, subsets(adds)))
        settled = [read for read in reads if read.begin >= quiet + SETTLE_S]
        if any(read.result not in sums for read in last_reads(settled)):
            return "invalid"
        settled = [read for read in settled if read.result in sums]
        last = {read.result for read in last_reads(r for r in reads if r.begin >= quiet)}
        expected = verdict(True, len(last) == 1 and last <= sums)
        is_linearizable = any(
            all(
                call.result == sum_of(add for add in order[:at] if add.f == "add")
                for at, call in enumerate(order)
                if call.f == "read"
            )
            for order in orders(adds + settled)
        )
        if is_linearizable or len(settled) < 2:
            return expected
        # An add with an unknown outcome may reach the nodes in any order, but never disappears.
        in_order = pairwise(sorted(settled, key=lambda read: read.begin))
        shrinks = any(a.precedes(b) and b.result < a.result for a, b in in_order)
        return "invalid" if shrinks and min(amounts) > 0 else {expected, "invalid"}

    checker = CounterChecker(settle_s=SETTLE_S)
    compare(seeds, lambda random: replicated_calls(random, amounts, sum), checker, oracle)
