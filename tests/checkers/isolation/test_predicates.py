"""Compares the predicate checker with brute force, which executes transactions in every order."""

import math
from collections import Counter
from itertools import combinations, compress, pairwise, permutations, product
from random import Random

import pytest
from msgspec.structs import replace

import splitbrain
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation import rows_decision
from splitbrain.checkers.isolation.checker import PredicateChecker
from splitbrain.checkers.isolation.levels import LEVELS, stronger
from splitbrain.checkers.isolation.rows import gather_rows
from splitbrain.checkers.isolation.rows_missing import count_missing_rows
from splitbrain.checkers.isolation.rows_views import RULES
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from tests.rotation import deep_seeds


def execute(steps, snapshot):
    """Return the results and the writes of a transaction, or None if a write finds another value."""
    state, writes, results = dict(snapshot), {}, []
    for f, key, value in steps:
        if f == "select":
            low, high = key[2:]
            rows = [
                [r, v] for r, v in sorted(state.items()) if v is not None and low <= v <= high
            ]
            results.append([f, key, rows])
            continue
        old, new = {"insert": (None, value), "update": value, "delete": (value, None)}[f]
        if state.get(key[1]) != old:
            return None
        state[key[1]] = writes[key[1]] = new
        results.append([f, key, value])
    return results, writes


def random_txns(random):
    """Return (outcome, steps) pairs from a database whose selects may read any earlier state."""
    states, used, txns = [{}], {}, []
    for _ in range(random.randint(3, 5)):
        own, steps, snapshot = {}, [], random.choice(states[-3:])
        for _ in range(random.randint(1, 3)):
            live = {r: v for r, v in (states[-1] | own).items() if v is not None}
            if random.random() < 0.45:
                snapshot = random.choice(states) if random.random() < 0.2 else snapshot
                condition = [0, "between", random.randint(0, 2), random.randint(2, 5)]
                steps += execute([["select", condition, None]], snapshot | own)[0]
                continue
            row = random.choice([*live, *live, len(used)])
            unused = sorted(set(range(6)) - used.setdefault(row, set()))
            new = random.choice(unused) if unused else None
            if row not in live:
                steps.append(["insert", [0, row], new])
            elif new is None or random.random() < 0.5:
                steps.append(["delete", [0, row], live[row]])
                new = None
            else:
                steps.append(["update", [0, row], [live[row], new]])
            own[row] = new
            used[row].add(new)
        outcome = random.choice(["ok"] * 8 + ["fail", "info"])
        if outcome == "ok" or random.random() < (0.6 if outcome == "info" else 0.1):
            states.append(states[-1] | own)
        txns.append((outcome, steps))
    return txns


def fits(order, snapshots):
    """Return whether each transaction can commit in this order, reading a state before it."""
    states = [{}]
    for outcome, steps in order:
        latest = execute(steps, states[-1])
        if latest is None:
            return False
        runs = (execute(steps, state) for state in (states if snapshots else states[-1:]))
        if outcome == "ok" and not any(run and run[0] == steps for run in runs):
            return False
        states.append(states[-1] | latest[1])
    return True


def brute_force(txns, level):
    committed = [txn for txn in txns if txn[0] == "ok"]
    unknown = [txn for txn in txns if txn[0] == "info"]
    return any(
        fits(order, level == "snapshot-isolation")
        for size in range(len(unknown) + 1)
        for subset in combinations(unknown, size)
        for order in permutations([*committed, *subset])
    )


def events(txns):
    invoked = [[[f, k, None if f == "select" else v] for f, k, v in steps] for _, steps in txns]
    return [
        *(
            Op(process=n, type="invoke", f="txn", value=steps)
            for n, steps in enumerate(invoked)
        ),
        *(
            Op(process=n, type=outcome, f="txn", value=steps if outcome == "ok" else invoked[n])
            for n, (outcome, steps) in enumerate(txns)
        ),
    ]


@pytest.mark.parametrize("count", [500, pytest.param(3_000, marks=pytest.mark.deep)])
@pytest.mark.essential
def test_verdicts_agree_with_brute_force(count):
    verdicts = Counter()
    for seed, level in product(range(count), ("serializable", "snapshot-isolation")):
        txns = random_txns(Random(seed))
        verdict = PredicateChecker(level).check(History(events(txns)), {}, Budget()).verdict
        expected = "valid" if brute_force(txns, level) else "invalid"
        has_unknown_outcome = any(outcome == "info" for outcome, _ in txns)
        assert verdict == expected or (verdict == "unknown" and has_unknown_outcome), (
            seed,
            level,
        )
        verdicts[verdict] += 1
    print(verdicts)
    assert verdicts["invalid"] > count / 10
    assert verdicts["unknown"] < count / 50


def interleave(txns, random):
    """Return the events in a random order, in which neighboring transactions tend to overlap."""
    times = [n + random.uniform(-1.5, 0) for n in range(len(txns))]
    times += [began + random.uniform(0, 2) for began in times]
    ops = events(txns)
    return [ops[n] for n in sorted(range(len(ops)), key=times.__getitem__)], times


def fits_in_time(txns, order, times, level):
    """Like ``fits``, but a transaction reads the writes of all that ended before it began.

    At ``read-committed``, real time is ignored, and each step may read any earlier state.
    """
    states = [{}]
    for position, n in enumerate(order):
        outcome, steps = txns[n]
        latest = execute(steps, states[-1])
        if latest is None:
            return False
        if level == "read-committed":
            for end, step in enumerate(steps if outcome == "ok" else ()):
                own = execute(steps[:end], states[-1])[1]
                if step[0] == "select" and all(
                    execute([step], state | own)[0] != [step] for state in states
                ):
                    return False
        else:
            ended = [
                p + 1
                for p, m in enumerate(order)
                if txns[m][0] == "ok" and times[len(txns) + m] < times[n]
            ]
            oldest = max(ended + [position] * (level == "strong-serializable"), default=0)
            runs = [execute(steps, state) for state in states[oldest:]]
            if not any(run and (outcome != "ok" or run[0] == steps) for run in runs):
                return False
        states.append(states[-1] | latest[1])
    return True


@pytest.mark.parametrize("count", [200, pytest.param(1_500, marks=pytest.mark.deep)])
@pytest.mark.parametrize(
    "level", ["strong-serializable", "strong-snapshot-isolation", "read-committed"]
)
def test_real_time_and_weak_levels_agree_with_brute_force(level, count):
    verdicts = Counter()
    for seed in range(count):
        random = Random(seed)
        txns = random_txns(random)
        ops, times = interleave(txns, random)
        committed = [n for n, (outcome, _) in enumerate(txns) if outcome == "ok"]
        unknown = [n for n, (outcome, _) in enumerate(txns) if outcome == "info"]
        possible = any(
            fits_in_time(txns, order, times, level)
            for size in range(len(unknown) + 1)
            for subset in combinations(unknown, size)
            for order in permutations([*committed, *subset])
        )
        verdict = PredicateChecker(level).check(History(ops), {}, Budget()).verdict
        assert verdict in ("valid" if possible else "invalid", "unknown"), seed
        verdicts[verdict] += 1
    print(level, verdicts)
    assert verdicts["invalid"]
    assert verdicts["unknown"] < count / 50


@pytest.mark.parametrize("seeds", [range(400), *deep_seeds(range(400, 10_000))])
def test_omitting_what_real_time_explains_keeps_the_verdict(monkeypatch, seeds):
    for seed in seeds:
        random = Random(seed)
        history = History(interleave(random_txns(random), random)[0])
        checker = PredicateChecker(random.choice(LEVELS if seed % 2 else LEVELS[-3:]))
        whole = checker.check(history, {}, Budget())
        with monkeypatch.context() as patch:
            patch.setattr(rows_decision, "ROWS_PER_SELECT_MAX", -1)
            pruned = checker.check(history, {}, Budget())
        assert whole.verdict in (pruned.verdict, "unknown"), seed
        assert stronger(whole.stats["ruled_out"]).isdisjoint(pruned.stats["holds"]), seed


def test_other_levels_stay_undecided_without_time_for_them(monkeypatch):
    shortened = 0
    for seed in range(200):
        random = Random(seed)
        history = History(interleave(random_txns(random), random)[0])
        checker = PredicateChecker(random.choice(LEVELS if seed % 2 else LEVELS[-3:]))
        monkeypatch.setattr(rows_decision, "EXTRA_SECONDS", math.inf)
        patient = checker.check(history, {}, Budget())
        monkeypatch.setattr(rows_decision, "EXTRA_SECONDS", -math.inf)
        hasty = checker.check(history, {}, Budget())
        assert hasty.verdict == patient.verdict, seed
        for level in hasty.stats["holds"]:
            assert stronger([level]).intersection(patient.stats["holds"]), seed
        shortened += hasty.stats["holds"] != patient.stats["holds"]
    assert shortened > 10


def test_a_commit_is_inferred_although_an_overlapping_select_missed_it():
    def event(process, type_, *steps):
        return Op(process=process, type=type_, f="txn", value=list(steps))

    insert, update = ["insert", [0, 0], 3], ["update", [0, 0], [3, 4]]
    events = [
        event(0, "invoke", insert),
        event(0, "ok", insert),
        *(event(row, "invoke", ["insert", [1, row], 0]) for row in range(2, 8)),
        event(1, "invoke", update),
    ]
    for value in (4, 3):
        events.append(event(0, "invoke", ["select", [0, "=", value], None]))
        events.append(event(0, "ok", ["select", [0, "=", value], []]))
    assert PredicateChecker().check(History(events), {}, Budget()).verdict == "valid"


@pytest.mark.parametrize("level", ["repeatable-read", "monotonic-atomic-view"])
def test_an_own_update_does_not_excuse_a_vanished_row(level):
    steps = [
        ["select", [0, "all"], [[0, 1]]],
        ["update", [0, 0], [1, 2]],
        ["select", [0, "all"], []],
    ]
    history = events([("ok", [["insert", [0, 0], 1]]), ("ok", steps)])
    assert splitbrain.check(history, txn="predicate", level=level).verdict == "invalid"


ROWS = [["insert", [0, 1], 2], ["insert", [0, 2], 6]]
OTHER_ROW = ["insert", [0, 3], 7]
UPDATE = ["update", [0, 1], [2, 3]]


def everything(*rows):
    return ["select", [0, "all"], list(rows)]


@pytest.mark.parametrize(
    ("txns", "allowed", "forbidden"),
    [
        ([[UPDATE, everything([1, 3])]], "read-committed", "monotonic-atomic-view"),
        ([[UPDATE, everything([1, 3])]], "cursor-stability", "repeatable-read"),
        ([[["delete", [0, 1], 2], everything()]], "read-committed", "monotonic-atomic-view"),
        ([[everything(), UPDATE]], "repeatable-read", "read-atomic"),
        ([[UPDATE], [everything([1, 3])]], "read-atomic", "causal"),
        ([[["delete", [0, 1], 2], OTHER_ROW], [everything([3, 7])]], "read-atomic", "causal"),
        (  # The second row has a stale value.
            [[UPDATE, OTHER_ROW], [["delete", [0, 3], 7], everything([1, 2], [2, 6])]],
            "read-committed",
            "monotonic-atomic-view",
        ),
        (  # The select returns a version from before the one that was replaced.
            [[UPDATE], [["update", [0, 1], [3, 4]], everything([1, 2], [2, 6])]],
            "read-committed",
            "monotonic-atomic-view",
        ),
    ],
)
def test_an_update_or_a_delete_has_seen_the_version_that_it_replaces(txns, allowed, forbidden):
    history = events([("ok", steps) for steps in [ROWS, *txns]])
    verdicts = [
        splitbrain.check(history, txn="predicate", level=level).verdict
        for level in (allowed, forbidden)
    ]
    assert verdicts == ["valid", "invalid"]


@pytest.mark.parametrize("rows", [[[1, 3], [2, 6]], [[2, 6], [1, 3]]])
def test_the_rows_of_one_select_have_no_order(rows):
    txns = [ROWS, [UPDATE, ["delete", [0, 2], 6]], [everything(*rows)]]
    history = events([("ok", steps) for steps in txns])
    result = splitbrain.check(history, txn="predicate", level="monotonic-atomic-view")
    assert result.verdict == "valid"


def test_a_lost_update_does_not_hide_a_fractured_read():
    rivals = [[OTHER_ROW], [["update", [0, 3], [7, 8]]], [["update", [0, 3], [7, 9]]]]
    txns = [ROWS, [UPDATE, everything([1, 3])], *rivals]
    history = events([("ok", steps) for steps in txns])
    assert splitbrain.check(history, txn="predicate", level="read-atomic").verdict == "invalid"


def version_orders(txns):
    """Return the (writer, value) pairs of each row if the writes can commit in some order."""
    for order in permutations(range(len(txns))):
        state, versions = {}, {}
        for n in order:
            if (run := execute(txns[n][1], state)) is None:
                break
            state |= run[1]
            for row, value in run[1].items():
                versions.setdefault(row, [(None, None)]).append((n, value))
        else:
            return versions
    return None


def possible_reads(txns, versions):
    """Yield the (reader, step, row, version, is_returned) that can explain each row of a select."""
    for n, (outcome, steps) in enumerate(txns):
        for end, (f, condition, result) in enumerate(steps):
            if f != "select" or outcome != "ok":
                continue
            own, got = {key[1] for g, key, _ in steps[:end] if g != "select"}, dict(result)
            matching = range(condition[2], condition[3] + 1)
            for row in (versions.keys() | got.keys()) - own:
                yield [
                    (n, end, row, position, row in got)
                    for position, (_, value) in enumerate(versions.get(row, ()))
                    if got.get(row) == (value if value in matching else None)
                ]


def closure(pairs):
    while more := {(a, d) for a, b in pairs for c, d in pairs if b == c} - pairs:
        pairs = pairs | more
    return pairs


def has_views(txns, level, sessions):
    """Return whether the selects can have read versions that are no older than a level allows.

    Return None if there are too many cases.
    """
    versions = version_orders(txns)
    if versions is None:
        return False
    replaced = {
        (a, b, [key for _, key, _ in txns[b][1]].index([0, row]))
        for row, line in versions.items()
        for (a, _), (b, _) in pairwise(line[1:])
    }
    choices = list(possible_reads(txns, versions))
    if math.prod(map(len, choices)) > 300:
        return None
    for reads in product(*choices):
        saw = {(versions[row][at][0], n, end) for n, end, row, at, _ in reads if at} | replaced
        missed = [
            (w, n, end, got)
            for n, end, row, at, got in reads
            for w, _ in versions[row][at + 1 :]
            if w != n
        ]
        visible = {(w, n) for w, n, _ in saw} | sessions
        rw = {(n, w) for w, n, _, got in missed if got and level == "repeatable-read"}
        if any(a == b for a, b in closure(visible | rw)):
            continue
        if level.endswith(("causal", "isolation")):
            visible = closure(visible)
        if level.endswith(("view", "repeatable-read")):
            if not any((w, n, e) in saw for w, n, end, _ in missed for e in range(end)):
                return True
        elif not any((w, n) in visible for w, n, _, _ in missed):
            return True
    return False


def with_more_selects(txns, random):
    """Append readers whose selects see arbitrary subsets of the transactions."""
    readers = []
    for _ in range(2):
        steps = []
        for _ in range(random.randint(1, 2)):
            state = {
                key[1]: value if f == "insert" else value[1] if f == "update" else None
                for outcome, others in txns
                if outcome != "fail" and random.random() < 0.7
                for f, key, value in others
                if f != "select"
            }
            low = random.randint(0, 4)
            steps += execute([["select", [0, "between", low, low + 2], None]], state)[0]
        readers.append(("ok", steps))
    return txns + readers


@pytest.mark.parametrize("count", [60, pytest.param(400, marks=pytest.mark.deep)])
@pytest.mark.parametrize("level", RULES)
def test_visibility_levels_agree_with_brute_force(level, count):
    verdicts = Counter()
    for seed in range(count):
        random = Random(seed)
        txns = with_more_selects(random_txns(random)[:3], random)
        clients = [
            random.randrange(3) if txn[0] == "ok" else 3 + n for n, txn in enumerate(txns)
        ]
        ops = [
            replace(op, process=client)
            for txn, client in zip(txns, clients, strict=True)
            for op in events([txn])
        ]
        answers = []
        for kept in product(*({"ok": [1], "fail": [0], "info": [0, 1]}[t[0]] for t in txns)):
            pairs = combinations(enumerate(compress(clients, kept)), 2)
            sessions = {(a, b) for (a, c), (b, d) in pairs if c == d and "session" in level}
            answers.append(has_views(list(compress(txns, kept)), level, sessions))
        possible = any(answers)
        if not possible and None in answers:
            continue
        result = PredicateChecker(level).check(History(ops), {}, Budget())
        assert result.verdict in ("valid" if possible else "invalid", "unknown"), seed
        assert bool(result.anomalies) == (result.verdict == "invalid")
        verdicts[possible, result.verdict] += 1
    print(level, verdicts)
    assert verdicts[False, "invalid"]
    assert verdicts[False, "unknown"] + verdicts[True, "unknown"] <= count / 30


def select(*rows):
    return ["select", [0, "=", 5], [[row, 5] for row in rows]]


def insert(row):
    return ["insert", [0, row], 5]


@pytest.mark.parametrize(
    ("txns", "kind", "allowed", "forbidden"),
    [
        (
            [[select(), insert(1)], [select(), insert(2)]],
            "G2",
            "snapshot-isolation",
            "serializable",
        ),
        ([[select(), select(1)], [insert(1)]], "PMP", "repeatable-read", "snapshot-isolation"),
        (
            [[select(), select(1), select()], [insert(1)], [["delete", [0, 1], 5]]],
            "internal",
            "monotonic-atomic-view",
            "repeatable-read",
        ),
        (
            [[select(2), select(2)], [insert(1), insert(2)]],
            "G-monotonic",
            "read-committed",
            "monotonic-atomic-view",
        ),
        ([[select(2)], [insert(1), insert(2)]], "G-single-predicate", "repeatable-read", "si"),
    ],
)
def test_levels_forbid_the_right_anomalies(txns, kind, allowed, forbidden):
    history = events([("ok", steps) for steps in txns])
    assert splitbrain.check(history, txn="predicate", level=allowed).verdict == "valid"
    result = splitbrain.check(history, txn="predicate", level=forbidden)
    text = next(anomaly.explanation for anomaly in result.anomalies if anomaly.kind == kind)
    assert "WHERE g = 0 AND v = 5" in text
    assert "row 1" in text


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        ([insert(1), insert(1)], "inserted twice"),
        ([insert(1), ["update", [0, 1], [5, 5]]], "written to row 1 twice"),
        ([["select", [0, "mod", 0, 0], []]], "invalid condition"),
        ([["select", [0, "all"], [1]]], "pairs of integers"),
        ([["update", [0, 1], 5]], "old value, new value"),
    ],
)
def test_malformed_histories_are_rejected(steps, message):
    with pytest.raises(RequestError, match=message):
        splitbrain.check(events([("ok", steps)]), txn="predicate")


DELETE = ["delete", [0, 1], 5]


@pytest.mark.parametrize(
    ("txns", "count"),
    [
        ([("ok", [select(1, 2)])], 0),
        ([("ok", [select(1, 2)]), ("ok", [select()])], 2),
        ([("ok", [["select", [0, "=", 6], []]])], 0),
        ([("ok", [DELETE]), ("ok", [select(1, 2)])], 1),
        ([("ok", [DELETE]), ("ok", [select(1, 2)]), ("ok", [select(2)])], 0),
        ([("info", [DELETE]), ("ok", [select(2)])], 0),
        ([("fail", [DELETE]), ("ok", [select(2)])], 1),
    ],
)
def test_writes_that_the_last_selects_miss_are_counted(txns, count):
    txns = [("ok", [insert(1), insert(2)]), *txns]
    ops = [replace(op, process=n) for n, txn in enumerate(txns) for op in events([txn])]
    assert count_missing_rows(gather_rows(History(ops))) == count
