"""The suggested options lead to the right verdict, for the records of various other harnesses."""

from __future__ import annotations

import json
import random
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner

import splitbrain
from splitbrain.commands.check import command
from splitbrain.errors import RequestError
from splitbrain.results.verdict_text import verdict_text

Record = dict[str, Any]


class Call(NamedTuple):
    """An operation. A text that does not apply is empty, as in Go."""

    f: str
    key: str
    new: str = ""
    old: str = ""
    got: str = ""
    swapped: bool = False
    lost: bool = False

    @property
    def value(self) -> str:
        return self.new or self.got

    @property
    def word(self) -> str:
        return "unknown" if self.lost else "ok"


def simulate(seed: int, *, has_cas: bool, is_stale: bool) -> list[Call]:
    rng, state, calls = random.Random(seed), dict[str, str](), []
    for n in range(40):
        f, key = rng.choice(["put", "get", "cas"][: 2 + has_cas]), rng.choice("xy")
        lost = rng.random() < 0.2
        if f == "get":
            calls.append(Call(f, key, got="" if lost else state.get(key, ""), lost=lost))
            continue
        old = rng.choice([state.get(key, "other"), "other"]) if f == "cas" else ""
        applies = old != "other" and (not lost or rng.random() < 0.5)
        swapped = applies and f == "cas" and not lost
        calls.append(Call(f, key, f"v{n}", old, swapped=swapped, lost=lost))
        if applies:
            state[key] = f"v{n}"
    calls += [Call("put", "x", "a"), Call("put", "x", "b")]
    return [*calls, Call("get", "x", got="a" if is_stale else "b")]


def sparse(**fields: Any) -> Record:
    return {name: value for name, value in fields.items() if value}


FORMATS: dict[str, Callable[[Call], Record]] = {
    "result word": lambda c: sparse(kind=c.f, key=c.key, value=c.value, result=c.word),
    "result word and read": lambda c: sparse(
        op=c.f, key=c.key, value=c.new, read=c.got, result=c.word
    ),
    "second result": lambda c: (
        sparse(op=c.f, key=c.key, value=c.new or "a", status=c.word)
        | ({"got": c.got or None} if c.f == "get" else {})
    ),
    "unusual result word": lambda c: sparse(
        op=c.f, key=c.key, value=c.value, result="timeout" if c.lost else "done"
    ),
    "state word": lambda c: sparse(kind=c.f, key=c.key, value=c.value, state=c.word),
    "pending flag": lambda c: sparse(op=c.f, key=c.key, value=c.value, pending=c.lost),
    "one value field": lambda c: sparse(op=c.f, reg=c.key, val=c.value, status=c.word),
    "two outcomes": lambda c: sparse(
        op=c.f, key=c.key, value=c.value, status=200, outcome=c.word
    ),
    "shared response": lambda c: sparse(
        op=c.f, key=c.key, arg=c.new, resp=c.got if c.f == "get" else "OK", status=c.word
    ),
    "zero values": lambda c: {
        "kind": c.f,
        "key": c.key,
        "value": c.new,
        "got_value": c.got,
        "found": bool(c.got),
        "err": "timeout" * c.lost,
    },
    "nested maps": lambda c: {
        "op": c.f,
        "key": c.key,
        "args": sparse(value=c.new),
        "response": sparse(value=c.got),
        "outcome": c.word,
    },
    "numbered functions": lambda c: {
        "Input": {"Op": int(c.f == "put"), "Key": c.key, "Value": c.new},
        "Output": {"Val": c.got, "Unknown": c.lost},
    },
    "cas with from and to": lambda c: (
        sparse(kind=c.f, key=c.key, observed=c.got, outcome=c.word)
        | ({"from": c.old, "to": c.new, "swapped": c.swapped} if c.old else sparse(value=c.new))
    ),
    "cas with omitted flags": lambda c: sparse(
        kind=c.f,
        key=c.key,
        input_val=c.new,
        expected_val=c.old,
        output_val=c.got,
        cas_applied=c.swapped,
        indeterminate=c.lost,
    ),
    "cas in Go": lambda c: {
        "input": {"kind": c.f, "key": c.key, "value": c.new, "expected": c.old},
        "output": {
            "value": c.got,
            "found": bool(c.got),
            "applied": c.swapped,
            "outcome": c.word,
        },
    },
}


def save(path: Path, records: list[Record], end: str = "return_ns", **wrapper: Any) -> Path:
    timed = [{"call_ns": 10 * n + 100, end: 10 * n + 105} | r for n, r in enumerate(records)]
    path.write_text(json.dumps(wrapper | {"ops": timed}))
    return path


def settled(path: Path) -> str:
    """Return the verdict, after following the first suggestion of each rejection."""
    fields: list[str] = []
    for _ in range(6):
        try:
            return splitbrain.check(path, model="kv", fields=fields).verdict
        except RequestError as error:
            message = str(error)
        advice = next((text for text in message.split(". ") if "--field" in text), "")
        fields += [shlex.split(text)[0] for text in re.findall(r"--field ('.*?'|\S+)", advice)]
    return f"{message} with {fields}"


@pytest.mark.parametrize("seeds", [1, pytest.param(20, marks=pytest.mark.deep)])
@pytest.mark.parametrize("name", FORMATS)
def test_the_first_suggestions_give_the_right_verdict(
    tmp_path: Path, name: str, seeds: int
) -> None:
    for seed in range(seeds):
        for verdict in ("valid", "invalid"):
            calls = simulate(
                seed, has_cas=name.startswith("cas"), is_stale=verdict == "invalid"
            )
            records = [
                {"id": n, "client": n % 3} | FORMATS[name](call) for n, call in enumerate(calls)
            ]
            path = save(tmp_path / "h.json", records, "return_ns" if seed % 2 else "done_ns")
            assert settled(path) == verdict, seed


def record(op: str, value: Any, **fields: Any) -> Record:
    return {"op": op, "key": "x", "value": value, **fields}


@pytest.mark.parametrize(
    ("name", "usual", "rare"),
    [("stage", "steady", "kill"), ("term", 1, 2), ("hops", 0, 3), ("retried", False, True)],
)
def test_a_harmless_field_is_shown_with_one_operation_of_each_kind(
    tmp_path: Path, name: str, usual: Any, rare: Any
) -> None:
    records = [record(f, "a", **{name: usual}) for f in ("put", "get", "get")]
    records.insert(2, record("put", "b", **{name: rare}))
    text = str(verdict_text(splitbrain.check(save(tmp_path / "h.json", records))))
    assert text.startswith("INVALID")
    assert f'put "a" on key "x" succeeded, without {name}=' in text
    assert f'put "b" on key "x" succeeded, without {name}=' in text
    assert f'get on key "x" returned "a", without {name}=' in text


@pytest.mark.parametrize(
    ("name", "conditions"),
    [
        ("if_version", [0, 1, 1]),
        ("rev", [0, 1, 1]),
        ("prevValue", ["", "a", "a"]),
        ("z", ["", "a", "a"]),
    ],
)
def test_a_condition_is_not_dropped(tmp_path: Path, name: str, conditions: list[Any]) -> None:
    puts = [record("put", v, **{name: c}) for v, c in zip("abc", conditions, strict=True)]
    assert settled(save(tmp_path / "h.json", [*puts, record("get", "c")])) == "invalid"
    assert settled(save(tmp_path / "h.json", [*puts[:2], record("get", "b")])) == "valid"


@pytest.mark.parametrize(
    ("wrapper", "read", "verdict"),
    [({"config": {"initialValue": 5}}, 5, "valid"), ({"preload": {"x": 5}}, 5, "valid"),
     ({"init": 5}, None, "invalid"), ({"rows": [{"k": "x", "v": 5}]}, None, "invalid")],
)  # fmt: skip
def test_the_wrapper_may_state_the_initial_value(
    tmp_path: Path, wrapper: Record, read: Any, verdict: str
) -> None:
    records = [record("get", read), record("put", 1), record("get", 1)]
    path = save(tmp_path / "h.json", records, **wrapper)
    with pytest.raises(RequestError, match="--initial 5"):
        splitbrain.check(path)
    assert splitbrain.check(path, initial=5).verdict == verdict
    assert splitbrain.check(path, fields={"ignore": [*wrapper]}).verdict != verdict
    assert splitbrain.check(save(path, records[1:], **wrapper)).verdict == "valid"


@pytest.mark.parametrize(("good", "bad"), [(1, 0), (201, 412), ("SAVED", "NOT_SAVED")])
@pytest.mark.parametrize(("read", "verdict"), [("a", "valid"), ("b", "invalid")])
def test_an_outcome_is_recognized_by_its_values(
    tmp_path: Path, good: Any, bad: Any, read: str, verdict: str
) -> None:
    records = [record("put", "a", z=good), record("put", "b", z=bad), record("get", read)]
    assert settled(save(tmp_path / "h.json", records)) == verdict


def test_any_repeated_value_may_mean_a_failure(tmp_path: Path) -> None:
    puts = [record("put", v, z=z) for v, z in zip("abc", ["kept", "busy", "busy"], strict=True)]
    assert settled(save(tmp_path / "h.json", [*puts, record("get", "a")])) == "valid"


@pytest.mark.parametrize(
    ("name", "values", "verdict"),
    [
        ("db", "abab", "valid"),
        ("db", "abbb", "invalid"),
        ("node", "abab", "invalid"),
        ("z", "abab", "valid"),
        ("z", "abba", "invalid"),
    ],
)
def test_a_field_may_extend_the_key(
    tmp_path: Path, name: str, values: str, verdict: str
) -> None:
    records = [
        record("put" if n < 2 else "get", v, **{name: n % 2}) for n, v in enumerate(values)
    ]
    assert settled(save(tmp_path / "h.json", records)) == verdict


@pytest.mark.parametrize(
    ("middle", "last_read", "verdict"),
    [
        (record("delete", None, existed=0), None, "invalid"),
        (record("delete", None, existed=1), None, "valid"),
        (record("delete", None, if_value="a"), None, "valid"),
        (record("delete", None, if_value="old"), None, "invalid"),
        (record("delete", None), 0, "valid"),
        (record("get", 0), "a", "invalid"),
        (record("get", None, z="BrokenPipeError"), "a", "valid"),
    ],
)
def test_what_a_record_reports_about_an_absent_key(tmp_path, middle, last_read, verdict):
    records = [record("put", "old"), record("put", "a"), middle, record("get", last_read)]
    assert settled(save(tmp_path / "h.json", records)) == verdict


@pytest.mark.parametrize(
    ("extras", "read", "verdict"),
    [
        (["", ":expect 1", ""], 2, "valid"),
        (["", ":expect 2", ""], 2, "invalid"),
        ([":table 1", ":table 2", ":table 1"], 1, "valid"),
        ([":table 1", ":table 2", ":table 1"], 2, "invalid"),
    ],
)
def test_options_apply_to_pairs_of_a_key_and_a_value(tmp_path, extras, read, verdict):
    calls = [("write", 1, 1), ("write", 2, 2), ("read", "nil", read)]
    lines = [
        f"{{:process 0 :type :{type_} :f :{f} :value [7 {value}] {extra}}}\n"
        for (f, *values), extra in zip(calls, extras, strict=True)
        for type_, value in zip(["invoke", "ok"], values, strict=True)
    ]
    path = tmp_path / "h.edn"
    path.write_text("".join(lines))
    fields = "key=key+table" if extras[0] else "expected=expect"
    assert splitbrain.check(path, model="kv", fields=fields).verdict == verdict


@pytest.mark.parametrize("none", [0, -1])
@pytest.mark.parametrize(("expected", "verdict"), [("b", "valid"), ("a", "invalid")])
def test_a_placeholder_is_no_condition(tmp_path, none, expected, verdict):
    records = [record("put", value, expected=none) for value in "ab"]
    records += [record("put", "c", expected=expected), record("get", "c", expected=none)]
    assert settled(save(tmp_path / "h.json", records)) == verdict


@pytest.mark.parametrize(
    ("name", "values"), [("z", [[], ["NX"]]), ("overwrite", [True, False])]
)
def test_a_mode_of_writing_is_not_dropped(tmp_path, name, values):
    records = [record("put", "a", **{name: value}) for value in values]
    with pytest.raises(RequestError, match="requires an absent key"):
        splitbrain.check(save(tmp_path / "h.json", [*records, record("get", "a")]))


def test_a_tag_is_a_condition_unless_reads_return_it(tmp_path):
    put = record("put", "a", etag="e1")
    assert settled(save(tmp_path / "h.json", [put, record("get", "a", etag="e1")])) == "valid"
    with pytest.raises(RequestError, match="may be a condition"):
        splitbrain.check(save(tmp_path / "h.json", [put, record("get", "a", etag="e2")]))


def test_other_initial_settings_are_not_the_initial_value(tmp_path):
    records = [record("get", None), record("put", 1), record("get", 1)]
    assert (
        splitbrain.check(save(tmp_path / "h.json", records, initial_nodes=3)).verdict == "valid"
    )


def test_a_missing_value_may_have_expired(tmp_path: Path) -> None:
    puts = [record("put", value, ttl_ms=5) for value in "ab"]
    with pytest.raises(RequestError, match="expire"):
        splitbrain.check(save(tmp_path / "h.json", [*puts, record("get", None)]))
    path = save(
        tmp_path / "h.json", [record("put", "a"), record("get", None)], config={"ttl": 5}
    )
    with pytest.raises(RequestError, match="expire"):
        splitbrain.check(path)
    assert splitbrain.check(path, fields="ignore=config").verdict == "invalid"
    stale = save(tmp_path / "h.json", [*puts, record("get", "a")])
    assert splitbrain.check(stale).verdict == "invalid"


def test_reads_may_return_the_version_in_the_field_of_the_condition(tmp_path: Path) -> None:
    records = [record("put", "a", z=0), record("get", "a", z=1)]
    records += [record("put", value, z=1) for value in "bc"]
    assert settled(save(tmp_path / "h.json", records)) == "invalid"


@pytest.mark.parametrize("tag", ["e1", 70])
def test_no_mapping_is_suggested_for_an_opaque_condition(tmp_path: Path, tag: Any) -> None:
    records = [record("put", "a"), record("put", "b", if_match=tag), record("get", "b")]
    with pytest.raises(RequestError, match=r"may be a condition\. No option supports"):
        splitbrain.check(save(tmp_path / "h.json", records))


@pytest.mark.parametrize("read", ["a", "b"])
def test_a_function_that_never_succeeded_is_named(tmp_path: Path, read: str) -> None:
    records = [record("put", "a"), record("delete", None, err="timeout"), record("get", read)]
    result = splitbrain.check(save(tmp_path / "h.json", records))
    assert "no delete succeeded" in str(verdict_text(result))


@pytest.mark.parametrize(
    ("clients", "is_advised"), [("aabb", True), ("abcd", True), ("abab", False)]
)
def test_the_files_of_clients_get_advice_to_join_them(
    tmp_path: Path, clients: str, is_advised: bool
) -> None:
    records = [record(f, 1, client=c) for f, c in zip(["put", "get"] * 2, clients, strict=True)]
    paths = save(tmp_path / "1.json", records[:2]), save(tmp_path / "2.json", records[2:])
    assert (
        "Join their records" in CliRunner().invoke(command, [*map(str, paths)]).stderr
    ) == is_advised
