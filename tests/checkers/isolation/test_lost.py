"""Appends are reported as lost only if the database lost them, not if a replica lagged."""

from copy import deepcopy
from random import Random

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.appends import gather_appends, lost_appends
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op


def random_run(seed: int) -> tuple[History, set[int]]:
    """Generate a sequential history on a primary that may lose power and an optional lagging replica.

    Clients of the replica n2 read locally, and their writes are forwarded to the primary n1.
    """
    random = Random(seed)
    versions: list[dict[str, list[int]]] = [{"x": [], "y": []}]
    ops, appended = [], set()
    losses, nodes = random.choice([0, 1, 2]), random.choice([["n1"], ["n1", "n2"]])
    for number in range(40):
        if losses and random.random() < 0.1:
            losses -= 1
            del versions[max(1, len(versions) - random.randrange(4)) :]
        key, node = random.choice("xy"), random.choice(nodes)
        if random.random() < 0.5:
            versions.append(deepcopy(versions[-1]))
            versions[-1][key].append(number)
            appended.add(number)
            requested = completed = [["append", key, number]]
        else:
            lag = random.randrange(4) if node == "n2" else 0
            read = versions[max(0, len(versions) - 1 - lag)][key]
            requested, completed = [["r", key, None]], [["r", key, list(read)]]
        for type_, value in (("invoke", requested), ("ok", completed)):
            ops.append(Op(process=number % 3, type=type_, f="txn", value=value, node=node))
    return History(ops), appended - {
        element for elements in versions[-1].values() for element in elements
    }


def test_appends_reported_as_lost_were_really_lost():
    lossy_histories = 0
    for seed in range(400):
        history, lost_elements = random_run(seed)
        appends = gather_appends(history)
        findings = list(lost_appends(appends, history))
        reported = {
            appends.transactions[finding.transactions[0]].micros[0][2] for finding in findings
        }
        assert reported <= lost_elements, f"seed {seed}"
        if reported:
            result = ListAppendChecker().check(history, {}, Budget())
            assert result.anomalies[0].kind == "lost-write"
            assert result.stats["lost_count"] == len(reported)
            lossy_histories += 1
    assert lossy_histories > 50
