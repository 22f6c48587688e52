"""Searches continue where they stopped, and several processes can share the keys."""

import os

import pytest
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable import checker, engines, keys
from splitbrain.checkers.linearizable.model import Register
from splitbrain.checkers.linearizable.prepare import calls_of
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.env.random import Random
from splitbrain.history.history import renumbered
from splitbrain.history.op import Op

SHAPE = HistoryProfile(
    calls=40, processes=4, functions=("read", "write", "cas"), values=3, crash=0.05
)


def one_key(key, is_valid):
    ops = [*synthetic(Random(key).stream("key"), SHAPE)]
    ops += [
        Op(process=99, type=it, f="read", value=77) for it in ("invoke", "ok") if not is_valid
    ]
    return [replace(op, key=key, process=100 * key + op.process) for op in ops]


@pytest.mark.parametrize("engine", ["jit", "wgl"])
def test_resumed_search_repeats_no_step(engine):
    model, search = Register("kv"), engines.SEARCHES[engine]
    for seed in range(20):
        calls = calls_of(renumbered(one_key(seed, seed % 2)), model)
        outcome = search(calls, model, Budget(), 2)
        assert outcome.verdict == "unknown"
        while outcome.resume:
            outcome = outcome.resume(Budget(), outcome.explored + 2)
        assert outcome == search(calls, model, Budget())


@pytest.mark.filterwarnings("ignore:.*multi-threaded")
@pytest.mark.parametrize(("broken", "crashes"), [(None, False), (3, False), (3, True)])
def test_processes_return_the_same_result(monkeypatch, tmp_path, broken, crashes):
    history = renumbered(op for key in range(6) for op in one_key(key, key != broken))
    check, decide, parent = checker.LinearizableChecker("kv").check, keys.decide, os.getpid()
    alone = check(history, {}, Budget())

    def recorded(*arguments):
        (tmp_path / str(os.getpid())).touch()
        assert not crashes or os.getpid() == parent
        return decide(*arguments)

    monkeypatch.setattr(keys, "decide", recorded)
    monkeypatch.setattr(keys, "ALONE_SECONDS", -1)
    monkeypatch.setattr(keys, "HARD_SECONDS", 60)
    assert check(history, {}, Budget(processes=lambda: 2)) == alone
    assert {int(file.name) for file in tmp_path.iterdir()} - {parent}
    assert broken is not None or not (tmp_path / str(parent)).exists()
