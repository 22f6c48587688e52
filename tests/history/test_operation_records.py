"""Files with one record per operation, in the forms of Porcupine's users and of etcd's reports."""

from __future__ import annotations

import json
import math
import random
from collections import Counter
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain.errors import RequestError
from splitbrain.history import etcd_report
from splitbrain.results.verdict_text import verdict_text

Record = dict[str, Any]
NEVER = (1 << 63) - 1


def save(path: Path, records: list[Record], indent: int | None = None) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{json.dumps(record, indent=indent)}\n" for record in records))
    return path


def kv_record(client: int, op: int, value: str, call: int, end: int) -> Record:
    return {
        "ClientId": client,
        "Input": {"Op": op, "Key": "x", "Value": value if op else ""},
        "Call": call,
        "Output": {"Value": "" if op else value},
        "Return": end,
    }


def is_linearizable(records: list[Record]) -> bool:
    """Try every order. An operation that never returned may be last, where it has no effect."""
    for order in permutations(records):
        state = ""
        for position, record in enumerate(order):
            op, value = record["Input"]["Op"], record["Input"]["Value"]
            if any(later["Return"] < record["Call"] for later in order[position:]):
                break
            if op == 0 and record["Return"] != NEVER and record["Output"]["Value"] != state:
                break
            state = (state, value, state + value)[op]
        else:
            return True
    return False


def test_porcupine_records_agree_with_trying_every_order(tmp_path: Path) -> None:
    verdicts = Counter[str]()
    for seed in range(120):
        rng = random.Random(seed)
        records = [kv_record(0, 0, "", 0, 1)]
        for op in (1, 2, 0, 0):
            call = rng.randint(1, 6)
            end = NEVER if rng.random() < 0.15 else call + rng.randint(0, 2)
            value = " ab"[op] if op else rng.choice(["", "a", "b", "ab"])
            records.append(kv_record(rng.randrange(2), op, value, call, end))
        verdict = splitbrain.check(save(tmp_path / "ops.json", records)).verdict
        assert verdict == ("valid" if is_linearizable(records) else "invalid"), seed
        verdicts[verdict] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > 15


@pytest.mark.parametrize(
    ("unknown", "verdict"),
    [({}, "valid"), ({"end": -1}, "valid"), ({"end": 2.5, "err": "timeout"}, "valid"),
     ({"end": 2.5, "err": ""}, "invalid")],
)  # fmt: skip
def test_flat_records_with_an_unknown_outcome(
    tmp_path: Path, unknown: Record, verdict: str
) -> None:
    records = [
        {"client": "a", "op": "Write", "key": "x", "value": 1, "start": 0.5, "end": 1.5},
        {"client": "a", "op": "Write", "key": "x", "value": 2, "start": 2.25, **unknown},
        {"client": "a", "op": "Read", "key": "x", "value": 1, "start": 3.5, "end": 4.5},
    ]
    path = tmp_path / "ops.json"
    path.write_text(json.dumps({"operations": records}))
    assert splitbrain.check(path).verdict == verdict


def test_other_numberings_and_members_need_options(tmp_path: Path) -> None:
    calls = [(1, 1, 0, 0, False), (2, 5, 2, 0, False), (2, 1, 3, 0, True), (0, 0, 0, 3, False)]
    records = [
        {
            "Input": {"Op": op, "Arg1": first, "Arg2": second},
            "Output": {"Ok": ok, "Value": value},
            "Call": 2 * n + 1,
            "Return": 2 * n + 2,
        }
        for n, (op, first, second, value, ok) in enumerate(calls)
    ]
    path = save(tmp_path / "ops.json", records)
    with pytest.raises(RequestError, match="--field f:read=1"):
        splitbrain.check(path)
    fields = ["f:read=0", "f:write=1", "f:cas=2"]
    with pytest.raises(RequestError, match=r"--field input=write:Input\.Arg1"):
        splitbrain.check(path, fields=fields)
    fields += ["input=write:Input.Arg1,cas:Input.Arg1+Input.Arg2"]
    with pytest.raises(RequestError, match=r"--field output=cas:Output\.Ok"):
        splitbrain.check(path, fields=fields)
    assert splitbrain.check(path, fields=[*fields, "output=cas:Output.Ok"]).verdict == "valid"


class Etcd:
    """Applies random requests to a correct store, and records them as etcd's tests do."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.revision, self.lease = 1, 1
        self.pairs: dict[str, Record] = {}
        self.leases: dict[str, int] = {}
        self.records: list[Record] = []

    def access(self, key: str) -> Record:
        kind = self.rng.choice(["put", "put", "delete", "range"])
        text = self.rng.choice(["same", str(len(self.records))])
        put = {
            "Key": key,
            "Value": {"Value": text},
            "LeaseID": self.rng.choice([0, self.lease]),
        }
        body = {"put": put, "delete": {"Key": key}, "range": {"Start": key}}[kind]
        return {"Type": f"{kind}-operation", kind.title(): body}

    def read(self, request: Record) -> Record:
        start, end = request["Start"], request.get("End") or f"{request['Start']}\0"
        pairs = [self.pairs[key] for key in sorted(self.pairs) if start <= key < end]
        return {"KVs": pairs[: request.get("Limit") or None], "Count": len(pairs)}

    def apply(self, access: Record) -> Record:
        if put := access.get("Put"):
            pair = {"Key": put["Key"], "Value": put["Value"], "ModRevision": self.revision + 1}
            self.pairs[put["Key"]], self.leases[put["Key"]] = pair, put["LeaseID"]
            return {}
        if "Delete" in access:
            return {"Deleted": int(self.pairs.pop(access["Delete"]["Key"], None) is not None)}
        return self.read(access["Range"])

    def step(self) -> None:
        rng, before = self.rng, dict(self.pairs)
        kind = rng.choice(["range", "range", "txn", "txn", "txn", "txn", "leaseRevoke"])
        is_unknown = rng.random() < 0.1
        is_applied = not is_unknown or rng.random() < 0.5
        output: Record = {}
        if kind == "range":
            body = {
                "Start": rng.choice("ab"),
                "End": rng.choice(["", "z"]),
                "Limit": rng.randrange(3),
            }
            output["Range"] = self.read(body)
        elif kind == "leaseRevoke":
            body = {"LeaseID": self.lease}
            if is_applied:
                self.pairs = {k: p for k, p in before.items() if self.leases[k] != self.lease}
            self.lease += 1
        else:
            key = rng.choice("abc")
            actual = self.pairs.get(key, {}).get("ModRevision", 0)
            expected = rng.choice([actual, actual, 0, self.revision])
            conditions = [{"Key": key, "ExpectedRevision": expected}][: rng.randrange(2)]
            branches = [
                [self.access(k) for k in rng.sample("abc", rng.randint(1, 2))] for _ in "sf"
            ]
            body = {
                "Conditions": conditions,
                "OperationsOnSuccess": branches[0],
                "OperationsOnFailure": branches[1],
            }
            failed = bool(conditions) and expected != actual
            results = [self.apply(access) for access in branches[failed] if is_applied]
            output["Txn"] = {"Failure": failed, "Results": results}
        if self.pairs != before:
            self.revision += 1
        now = 10 * len(self.records) + 30
        self.records.append(
            {
                "ClientId": rng.randrange(3),
                "Input": {"Type": kind, "Txn": None, kind[0].upper() + kind[1:]: body},
                "Call": now - rng.randrange(25),
                "Output": {"Error": "timeout"}
                if is_unknown
                else output | {"Revision": self.revision},
                "Return": now + rng.randrange(25),
            }
        )


def etcd_records(seed: int) -> list[Record]:
    store = Etcd(seed)
    for _ in range(50):
        store.step()
    return store.records


def save_report(directory: Path, records: list[Record]) -> Path:
    for client in range(3):
        own = [record for record in records if record["ClientId"] == client]
        save(
            directory / f"client-{client}" / "operations.json",
            own,
            indent=2 if client else None,
        )
    return directory


def is_overwritten(pair: Record, records: list[Record]) -> bool:
    """Return whether a unique value was followed by another one that some range returned."""
    later = (p for r in records for p in r["Output"].get("Range", {}).get("KVs", ()))
    return pair["Value"]["Value"] != "same" and any(
        p["Key"] == pair["Key"] and p["ModRevision"] > pair["ModRevision"] for p in later
    )


@pytest.mark.parametrize("seeds", [12, pytest.param(300, marks=pytest.mark.deep)])
def test_a_correct_etcd_is_valid_and_a_stale_range_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seeds: int
) -> None:
    stale = Counter[str]()
    for seed in range(seeds):
        records = etcd_records(seed)
        assert splitbrain.check(save_report(tmp_path, records)).verdict == "valid", seed
        ranges = [record for record in records[:25] if "Range" in record["Output"]]
        for record in [record for record in ranges if record["Input"]["Range"]["End"]][:1]:
            save_report(tmp_path, [*records, record | {"Call": 1000, "Return": 1001}])
            verdict = splitbrain.check(tmp_path).verdict
            with monkeypatch.context() as patch:  # read nil from every key that a range omits
                patch.setattr(
                    etcd_report, "_lifetimes", lambda _: dict.fromkeys("abc", (0, math.inf))
                )
                assert splitbrain.check(tmp_path).verdict == verdict, seed
            if any(is_overwritten(pair, records) for pair in record["Output"]["Range"]["KVs"]):
                assert verdict == "invalid", seed
            stale[verdict] += 1
    assert stale["invalid"] > seeds / 4


def test_an_etcd_report_states_or_rejects_what_is_not_checked(tmp_path: Path) -> None:
    records = etcd_records(0)
    save(tmp_path / "client-4" / "watch.json", [{"Request": {}}, {"Request": {}}])
    text = str(verdict_text(splitbrain.check(save_report(tmp_path, records))))
    assert "2 watches were not checked" in text
    assert "transactions on several keys were not checked for atomicity" in text
    with pytest.raises(RequestError, match="the writes of some clients are missing"):
        splitbrain.check(tmp_path / "client-0" / "operations.json")
    records[-1]["Input"]["Type"] = "moveLeader"
    with pytest.raises(RequestError, match="moveLeader"):
        splitbrain.check(save_report(tmp_path, records))


@pytest.mark.parametrize(("revision", "verdict"), [(2, "invalid"), (3, "valid")])
def test_concurrent_puts_take_effect_in_the_order_of_their_revisions(
    tmp_path: Path, revision: int, verdict: str
) -> None:
    records: list[Record] = []
    for own in (2, 3):
        put = {"Type": "put-operation", "Put": {"Key": "k", "Value": {"Value": str(own)}}}
        request = {"Type": "txn", "Txn": {"OperationsOnSuccess": [put]}}
        response = {"Txn": {"Results": [{}]}, "Revision": own}
        records.append({"Input": request, "Output": response, "Call": 1, "Return": 9})
    pair = {"Key": "k", "Value": {"Value": str(revision)}, "ModRevision": revision}
    request = {"Type": "range", "Range": {"Start": "k"}}
    response = {"Range": {"KVs": [pair]}, "Revision": 3}
    records.append({"Input": request, "Output": response, "Call": 10, "Return": 11})
    assert splitbrain.check(save(tmp_path / "operations.json", records)).verdict == verdict
