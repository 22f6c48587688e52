"""Orders given by server-reported versions, compared with a search through all orders."""

import asyncio

import msgspec
import pytest

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.sequential_object import SequentialObject
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.linearizable.version_order import check_versions, versions_of
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.contracts.revisions import report_revision
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.workloads.clients import KvClient

from .calls import UNLIMITED
from .test_linearizable_engines import MODEL, histories


def has_ascending_order(calls, model, versions):
    """Return whether some linearization has ascending versions, by trying every order."""
    completed = {call.number for call in calls if not call.crashed}

    def possible(placed, state):
        if completed <= placed:
            return True
        if (placed, state) in tried:
            return False
        tried.add((placed, state))
        remaining = [call for call in calls if call.number not in placed]
        lowest = min(
            (versions[c.number] for c in remaining if c.number in versions), default=None
        )
        for call in remaining:
            after = model.step(state, call.action)
            early = any(other.end < call.begin for other in remaining)
            if after is None or early or versions.get(call.number, lowest) != lowest:
                continue
            if possible(placed | {call.number}, after):
                return True
        return False

    tried = set()
    return possible(frozenset(), model.init())


def with_versions(stream, history):
    """Add versions to some calls of a history.  One of them may be wrong."""
    calls = calls_of(history, MODEL)
    order = check_wgl(calls, MODEL, UNLIMITED).order
    if order is None:
        order = [call.number for call in calls]
    step, share = stream.choice([1, 2]), stream.choice([0.5, 1])
    version_of = {number: version // step for version, number in enumerate(order)}
    if version_of and stream.random() < 0.5:
        version_of[stream.choice(sorted(version_of))] = stream.randrange(len(version_of))
    versions = {
        calls[number].completion.index: version
        for number, version in version_of.items()
        if not calls[number].crashed and stream.random() < share
    }
    return History(
        msgspec.structs.replace(op, ext={**(op.ext or {}), "revision": versions[op.index]})
        if op.index in versions
        else op
        for op in history
    )


def compare(seed):
    stream = Random(seed).stream("versions")
    verdicts = []
    for history in histories(seed, 9):
        calls = calls_of(with_versions(stream, history), MODEL)
        versions = versions_of(calls, MODEL, "revision")
        outcome = check_versions(calls, MODEL, versions, UNLIMITED)
        expected = VALID if has_ascending_order(calls, MODEL, versions) else INVALID
        assert outcome.verdict == expected, seed
        if outcome.order is not None:
            assert is_linearization(calls, outcome.order, MODEL)
        verdicts.append((bool(versions), outcome.verdict))
    return verdicts


def test_versions_fit_exactly_if_some_order_has_them_ascending():
    verdicts = [verdict for seed in range(70_000, 71_500) for verdict in compare(seed)]
    assert verdicts.count((True, VALID)) > 1500
    assert verdicts.count((True, INVALID)) > 400


@pytest.mark.deep
def test_version_verdicts_match_on_many_histories():
    assert sum(len(compare(seed)) for seed in range(200_000, 205_000)) > 14_000


def test_revisions_of_a_correct_register_increase_with_each_change():
    """This holds even if writes repeat a value, but two different values cannot share a revision."""
    shape = HistoryProfile(
        calls=30,
        functions=("read", "write", "cas", "delete"),
        values=2,
        crash=0.1,
        revisions=True,
    )
    checker = LinearizableChecker("cas-register", order="revision")
    halved_verdicts = []
    for seed in range(100):
        history = synthetic(Random(seed).stream("growth"), shape)
        assert checker.check(history, {}, UNLIMITED).verdict == VALID, seed
        halved = History(
            msgspec.structs.replace(op, ext=op.ext and {"revision": op.ext["revision"] // 2})
            for op in history
        )
        halved_verdicts.append(checker.check(halved, {}, UNLIMITED).verdict)
    assert halved_verdicts.count(INVALID) > 90


def check(*steps, **options):
    """Check a history of (process, type, f, value, revision) events."""
    ops = [
        Op(process=process, type=kind, f=f, value=value, ext={"revision": r} if r else None)
        for process, kind, f, value, r in steps
    ]
    return LinearizableChecker("register", **options).check(History(ops), {}, UNLIMITED)


LATE = [
    (0, "invoke", "write", 3, None), (0, "ok", "write", 3, "7"),
    (1, "invoke", "write", 4, None), (1, "ok", "write", 4, "6"),
]  # fmt: skip
MIXED = [
    (0, "invoke", "write", 3, None), (1, "invoke", "write", 4, None),
    (0, "ok", "write", 3, 7), (1, "ok", "write", 4, 6),
    (2, "invoke", "read", None, None), (2, "ok", "read", 4, None),
]  # fmt: skip


LATE_TEXT = (
    "at event 1, process 0 wrote 3 (revision 7). At event 3, process 1 wrote 4 (revision "
    "6). The second operation started after the first had completed, but its revision is "
    "lower"
)
MIXED_TEXT = (
    "at event 5, process 2 read 4 (no revision). The result of process 2's read is "
    "impossible if operations take effect in revision order"
)


@pytest.mark.parametrize(("steps", "text"), [(LATE, LATE_TEXT), (MIXED, MIXED_TEXT)])
def test_versions_can_contradict_a_linearizable_history(steps, text):
    assert check(*steps).verdict == VALID
    result = check(*steps, order="revision")
    assert (result.verdict, [a.kind for a in result.anomalies]) == (INVALID, ["version-order"])
    assert result.anomalies[0].explanation == text


def test_non_linearizable_history_is_not_blamed_on_versions():
    lost = [(3, "invoke", "read", None, None), (3, "ok", "read", 3, None)]
    kinds = [anomaly.kind for anomaly in check(*LATE, *lost, order="revision").anomalies]
    assert kinds == ["lost-write"]


def test_response_may_hold_both_value_and_version():
    given = {"value": 4, "revision": 6}
    steps = [(0, "invoke", "write", 4, None), (0, "ok", "write", {"revision": 6}, None)]
    read = [(0, "invoke", "read", None, None), (0, "ok", "read", given, None)]
    result = check(*steps, *read, order="revision")
    assert (result.verdict, result.kernel) == (VALID, "versions")
    assert check(*steps, *read).verdict == INVALID


class Tickets(SequentialObject):
    name = "tickets"
    initial = 0
    ordered_by = "revision"

    def apply(self, state, f, value):
        return state + 1, state + 1


def test_dequeued_element_may_carry_the_version_of_its_enqueue():
    """A custom model can instead declare that every operation has its own version."""

    def verdict(model, put, take):
        steps = [(put, 1, 1), (put, 2, 2), (take, 1, 1), (put, 3, 3), (take, 2, 2)]
        ops = [
            Op(process=0, type=kind, f=f, value=value, ext={"revision": revision})
            for f, value, revision in steps
            for kind in ("invoke", "ok")
        ]
        checker = LinearizableChecker(model, order="revision")
        return checker.check(History(ops), {}, UNLIMITED).verdict

    assert verdict("fifo-queue", "enqueue", "dequeue") == VALID
    tickets = [(0, 2, 2), (1, 1, 1)]
    ops = [
        Op(process=process, type=kind, f="take", value=value, ext={"revision": revision})
        for kind in ("invoke", "ok")
        for process, value, revision in tickets
    ]
    result = LinearizableChecker(Tickets()).check(History(ops), {}, UNLIMITED)
    assert (result.verdict, result.kernel) == (VALID, "versions")


def test_invalid_order_fields_are_rejected():
    with pytest.raises(
        RequestError,
        match="cannot order operations by 'revisoin': no completion has that field",
    ):
        check(*LATE, order="revisoin")
    odd = [(0, "invoke", "write", 3, None), (0, "ok", "write", 3, "x")]
    with pytest.raises(
        RequestError,
        match=r"event 1: revision must be a number or a list of numbers .* but it is 'x'",
    ):
        check(*odd, order="revision")


def test_revisions_make_a_hard_history_easy():
    shape = HistoryProfile(
        calls=10_000, processes=30, functions=("read", "write", "cas"), values=5, crash=0.01,
        revisions=True,
    )  # fmt: skip
    history = synthetic(Random(5).stream("revisions"), shape)
    result = LinearizableChecker("cas-register", order="revision").check(history, {}, UNLIMITED)
    assert (result.verdict, result.kernel) == (VALID, "versions")
    assert result.stats["explored"] < 20_000


def test_revisions_are_checked_only_if_the_client_reported_them():
    class Session:
        async def put(self, key, value):
            report_revision(10 - value)

    async def record():
        client, ops = KvClient(None, Session()), []
        for value in (3, 4):
            invoke = Op(process=0, type="invoke", f="write", key=1, value=value)
            ops += [invoke, await client.invoke(invoke)]
        return ops

    def kinds(ops, **options):
        result = LinearizableChecker("register").check(History(ops), options, UNLIMITED)
        return [anomaly.kind for anomaly in result.anomalies]

    ops = asyncio.run(record())
    assert kinds(ops) == ["version-order"]
    assert kinds(ops, file=True) == []
    unmarked = [
        msgspec.structs.replace(op, ext=op.ext and {"revision": op.ext["revision"]})
        for op in ops
    ]
    assert kinds(unmarked) == []
