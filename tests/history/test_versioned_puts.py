"""Puts that are conditional on a version, in the records of MIT's 6.5840."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain.errors import RequestError

Record = dict[str, Any]
State = tuple[str, int]
NEVER = (1 << 63) - 1


def serve(state: State, request: Record) -> tuple[State, Record]:
    value, version = state
    if request["Op"] == 0:
        return state, {
            "Value": value,
            "Version": version,
            "Err": "OK" if version else "ErrNoKey",
        }
    if request["Version"] == version:
        return (request["Value"], version + 1), {"Value": "", "Version": 0, "Err": "OK"}
    return state, {"Value": "", "Version": 0, "Err": "ErrVersion" if version else "ErrNoKey"}


def is_linearizable(records: list[Record], state: State = ("", 0)) -> bool:
    """Try every order. Like the lab's model, accept ErrVersion for an absent key."""
    for n, record in enumerate(records):
        if any(other["Return"] < record["Call"] for other in records):
            continue
        after, reply = serve(state, record["Input"])
        error = record["Output"]["Err"]
        is_vague = error == "ErrMaybe" or (error, reply["Err"]) == ("ErrVersion", "ErrNoKey")
        matches = is_vague or record["Output"] == reply or record["Return"] == NEVER
        if matches and is_linearizable(records[:n] + records[n + 1 :], after):
            return True
    return not records


def simulate(rng: random.Random, length: int) -> list[Record]:
    state, records = ("", 0), []
    for n in range(length):
        request = {"Op": 0, "Key": "k", "Value": "", "Version": 0}
        if rng.random() < 0.6:
            version = max(0, state[1] + rng.choice([-1, 0, 0, 1]))
            request |= {"Op": 1, "Value": rng.choice("12"), "Version": version}
        state, reply = serve(state, request)
        if request["Op"] and rng.random() < 0.2:
            reply["Err"] = "ErrMaybe"
        call = 2 * n + 5 - rng.randrange(4)
        end = NEVER if rng.random() < 0.1 else 2 * n + 5 + rng.randrange(4)
        records.append({"Input": request, "Output": reply, "Call": call, "Return": end})
    return records


def damaged(records: list[Record]) -> Iterator[list[Record]]:
    """Drop, repeat, delay and alter each record in turn."""
    for n, record in enumerate(records):
        changes = [[], [record, record], [record | {"Call": 98, "Return": 99}]]
        side = "Input" if record["Input"]["Op"] else "Output"
        if record[side]["Value"]:
            for change in ({"Version": record[side]["Version"] + 1}, {"Value": "3"}):
                changes.append([record | {side: record[side] | change}])
        if side == "Input":
            for error in ("OK", "ErrVersion", "ErrNoKey", "ErrMaybe"):
                changes.append([record | {"Output": record["Output"] | {"Err": error}}])
        for change in changes:
            yield records[:n] + change + records[n + 1 :]


def save(directory: Path, records: list[Record]) -> Path:
    path = directory / "history.json"
    path.write_text(json.dumps(records))
    return path


@pytest.mark.parametrize("seeds", [2, pytest.param(100, marks=pytest.mark.deep)])
def test_damaged_histories_agree_with_trying_every_order(tmp_path: Path, seeds: int) -> None:
    verdicts = Counter[str]()
    for seed in range(seeds):
        correct = simulate(random.Random(seed), 6)
        assert is_linearizable(correct)
        for records in (correct, *damaged(correct)):
            result = splitbrain.check(save(tmp_path, records), model="versioned-kv")
            verdict = "valid" if result.reason == "vacuous" else result.verdict
            assert verdict == ("valid" if is_linearizable(records) else "invalid"), records
            verdicts[result.verdict] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > 8 * seeds


@pytest.mark.parametrize("zero", [0, 0.0, "0"])
def test_a_verdict_that_depends_on_errmaybe_requires_a_choice(
    tmp_path: Path, zero: Any
) -> None:
    records = [
        {
            "Input": {"Op": op, "Key": "k", "Value": "a" * op, "Version": zero},
            "Output": {"Value": "", "Version": 0, "Err": error},
            "Call": call,
            "Return": call + 1,
        }
        for op, error, call in ((1, "ErrMaybe", 1), (0, "ErrNoKey", 3))
    ]
    path = save(tmp_path, records)
    with pytest.raises(RequestError, match=r"--model versioned-kv.*error:info=ErrMaybe"):
        splitbrain.check(path, model="kv")
    assert splitbrain.check(path, model="versioned-kv").verdict == "invalid"
    assert splitbrain.check(path, fields="error:info=ErrMaybe").verdict == "valid"
