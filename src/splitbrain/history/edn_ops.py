"""Losslessly converts between an operation and an EDN map.

**Writing.** An op becomes the map that Jepsen's tools expect:

    Op(index=4, time_ns=9, process=1, type="ok", f="read", key="x", value=3, ext={"term": 2})
    {:index 4, :time 9, :type :ok, :process 1, :f :read, :value ["x" 3], :independent true, :term 2}

- Process -1 is ``:nemesis``. The key and value become a ``jepsen.independent`` tuple. It is marked
  with ``:independent true``, which Jepsen ignores.
- ``f`` and single-word errors become keywords. The error ``code: detail`` becomes ``[:code
  "detail"]``.
- Strings stay strings, with two exceptions. The functions of micro-operations in a ``txn`` become
  keywords (``:append``, ``:r``). Map keys become keywords if they are names, and numbers if they
  are digits.
- The entries of ``ext`` become extra keys of the map. Entries whose name is reserved or is not a
  valid keyword go into a nested ``:ext`` map.

**Reading.** Files from other programs may contain values that JSON cannot represent, such as
keywords, sets and ``7N``. The op then holds the closest JSON-compatible values for the checkers,
and the text of the whole map in ``ext["edn"]``:

    {:process 0, :type :ok, :f :read, :value #{:a}}
    Op(index=4, process=0, type="ok", f="read", value=["a"],
       ext={"edn": "{:process 0, :type :ok, :f :read, :value #{:a}}"})

This text survives storage as JSON lines. It is written back only if it still parses to the same op,
so it is not used once the op has been modified.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, cast

import msgspec

from splitbrain.history.edn_data import (
    EdnError,
    EdnList,
    EdnMap,
    Keyword,
    Reader,
    Tagged,
    edn_text,
    plain,
    plain_error,
    plain_text,
    quoted,
)
from splitbrain.history.edn_lines import MARK as MARK
from splitbrain.history.edn_lines import LineParser, entry_pattern
from splitbrain.history.op import NEMESIS, Op, OpType

_NAME: Final = re.compile(r"[A-Za-z][\w*+!?<>=.-]*(?:/[A-Za-z][\w*+!?<>=.-]*)?", re.ASCII)
_DIGITS: Final = re.compile(r"-?[1-9]\d{0,17}|0", re.ASCII)
_CODED: Final = re.compile(r"([A-Za-z][\w*+!?<>=.-]*): (.+)", re.ASCII | re.DOTALL)
_TYPES: Final = {kind: f":{kind}" for kind in ("invoke", "ok", "fail", "info")}
OWN: Final = frozenset(
    {"index", "time", "type", "process", "f", "value", "key", "node", "error", "ext"}
    | {"independent", MARK}
)
"""Reserved field names, which cannot be used as extra keys."""
_set_field: Final = msgspec.structs.force_setattr
_BATCH: Final = 1000
_ENCODE: Final = msgspec.json.Encoder(order="deterministic").encode
"""Used for comparisons, because it distinguishes 1, 1.0 and true, which are equal in Python."""


# --- writing ------------------------------------------------------------------------------------


def line_of_op(op: Op) -> str:
    """Format an op as a single-line EDN map, without a trailing newline.

    >>> print(line_of_op(Op(index=3, process=-1, type="info", f="start-kill", value={"id": "k1"})))
    {:index 3, :type :info, :process :nemesis, :f :start-kill, :value {:id "k1"}}
    """
    text = _original_text(op)
    return _line(op, text, quick_op(text, op.index) if text else None)


def lines_of_ops(ops: Iterable[Op]) -> Iterator[str]:
    """Apply ``line_of_op`` to many ops, which is faster if they have original texts."""
    remaining, parser = iter(ops), LineParser()
    while batch := list(islice(remaining, _BATCH)):
        texts = list(map(_original_text, batch))
        simple_ops = iter(parser.ops([text for text in texts if text]))
        for op, text in zip(batch, texts, strict=True):
            simple_op = None
            if text and (simple_op := next(simple_ops)):
                simple_op = placed(simple_op, text, op.index, keep_text=True)
            yield _line(op, text, simple_op)


def _line(op: Op, text: str | None, simple_op: Op | None) -> str:
    if text is not None:
        new_op = _parse_again(op, text, simple_op)
        if new_op is not None and _ENCODE(new_op) == _ENCODE(_with_text(op, text)):
            return text
    return _map_text(fields_of_op(op))


def _original_text(op: Op) -> str | None:
    """Return the text from which the op was read, if it was kept. It may be outdated."""
    mark = None if op.ext is None else op.ext.get(MARK)
    if not isinstance(mark, Mapping):
        return mark if type(mark) is str else None
    # Older histories store the text of each field that differs, with "" for a missing field.
    fields = {**fields_of_op(unmarked(op)), **mark}
    tag = fields.pop("#", "")
    return (f"#{tag} " if tag else "") + _map_text({k: v for k, v in fields.items() if v})


def _parse_again(op: Op, text: str, new_op: Op | None) -> Op | None:
    """Parse the text into an op, with the index and process of ``op``, and a key if it has one.

    Args:
        new_op: the result of the fast path for the text.
    """
    if new_op is None:
        try:
            (value,) = Reader.of(text).values()
            new_op = op_of_value(value, op.index, 1, lambda _name: op.process)
        except ValueError:
            return None
    return _split_value(new_op, text) if op.key is not None and new_op.key is None else new_op


def _with_text(op: Op, text: str) -> Op:
    return msgspec.structs.replace(op, ext={**(op.ext or {}), MARK: text})


def unmarked(op: Op) -> Op:
    """Return the op without the text from which it was read."""
    if op.ext is None or MARK not in op.ext:
        return op
    ext = {name: value for name, value in op.ext.items() if name != MARK}
    return msgspec.structs.replace(op, ext=ext or None)


def _map_text(fields: Mapping[str, str]) -> str:
    return "{" + ", ".join([f"{name} {text}" for name, text in fields.items()]) + "}"


def fields_of_op(op: Op) -> dict[str, str]:
    """Return the entries of an op's map as EDN text. Any original text becomes an extra key."""
    nemesis = op.process == NEMESIS
    fields = {":index": str(op.index)}
    if op.time_ns != -1:
        fields[":time"] = str(op.time_ns)
    fields[":type"] = _TYPES[op.type]
    fields[":process"] = ":nemesis" if nemesis else str(int(op.process))
    fields[":f"] = _name_text(op.f)
    value = value_text(op.value, txn=op.f == "txn")
    if op.key is None:
        fields[":value"] = value
    elif nemesis:
        fields[":value"], fields[":key"] = value, value_text(op.key)
    else:
        fields[":value"] = f"[{value_text(op.key)} {value}]"
        fields[":independent"] = "true"
    if op.error is not None:
        fields[":error"] = _error_text(op.error)
    if op.node is not None:
        fields[":node"] = quoted(op.node)
    if op.ext is not None:
        _add_ext(op.ext, fields)
    return fields


def _add_ext(ext: Mapping[str, Any], fields: dict[str, str]) -> None:
    nested = {}
    for name, value in ext.items():
        if name in OWN or not _NAME.fullmatch(name):
            nested[name] = value
        else:
            fields[f":{name}"] = value_text(value)
    if nested or not ext:
        fields[":ext"] = value_text(nested)


def value_text(value: Any, *, txn: bool = False) -> str:
    """Format a JSON-compatible value as EDN, with idiomatic Clojure map keys.

    Args:
        txn: whether the elements are micro-operations, whose functions become keywords.

    >>> value_text({"from": 0, "to": "a", "1": None, "a b": [True]})
    '{:from 0, :to "a", 1 nil, "a b" [true]}'
    >>> value_text([["append", "x", 1]], txn=True)
    '[[:append "x" 1]]'
    """
    if type(value) is list or type(value) is tuple:
        return "[" + " ".join(map(_micro_text if txn else value_text, value)) + "]"
    if type(value) not in (int, str) and isinstance(value, Mapping):
        pairs = [f"{_key_text(key)} {value_text(item)}" for key, item in value.items()]
        return "{" + ", ".join(pairs) + "}"
    return edn_text(value)


def _key_text(key: Any) -> str:
    if isinstance(key, str):
        return key if _DIGITS.fullmatch(key) else _name_text(key)
    return edn_text(key)


def _name_text(name: str) -> str:
    return f":{name}" if _NAME.fullmatch(name) else quoted(name)


def _micro_text(micro: Any) -> str:
    if isinstance(micro, list | tuple) and micro and isinstance(micro[0], str):
        items = [_name_text(micro[0]), *[value_text(item) for item in micro[1:]]]
        return "[" + " ".join(items) + "]"
    return value_text(micro)


def _error_text(error: str) -> str:
    match = _CODED.fullmatch(error)
    return f"[:{match[1]} {quoted(match[2])}]" if match else _name_text(error)


def reindexed(op: Op, index: int) -> Op:
    """Return the op with a new index, keeping its original text."""
    if op.index == index:
        return op
    moved = msgspec.structs.replace(op, index=index)
    text = line_of_op(op)
    if MARK not in (op.ext or ()):
        return _with_text(moved, text)
    return _parse_again(moved, text, quick_op(text, index)) or moved


def split_key(op: Op, line: str | None = None) -> Op | None:
    """Split an op's ``[key value]`` value into its key and value fields.

    A cas may also have ``[key old new]``. Return None if the value has neither form.

    Args:
        line: the result of ``line_of_op``, if it is known.
    """
    if op.key is not None or not is_pair(op):
        return None
    return _split_value(op, line or line_of_op(op))


def is_pair(op: Op) -> bool:
    """Return whether the plain value has one of the forms that ``split_key`` accepts."""
    value = op.value
    if type(value) is not list or not (len(value) == 2 or (len(value) == 3 and op.f == "cas")):
        return False
    return value[0] is not None


def move_key(op: Op) -> None:
    """Split a value for which ``is_pair`` holds, by modifying the op."""
    value = op.value
    _set_field(op, "key", value[0])
    _set_field(op, "value", value[1] if len(value) == 2 else value[1:])


def _split_value(op: Op, text: str) -> Op | None:
    if not is_pair(op):
        return None
    if "#" in text:  # the value may be a set, or have a tag
        (parsed,) = Reader.of(text).values()
        if type(_fields(parsed).get("value")) not in (list, EdnList):
            return None
    split = _with_text(op, text)
    move_key(split)
    return split


# --- reading ------------------------------------------------------------------------------------


def op_of_value(
    value: Any,
    index: int,
    line: int,
    names: Callable[[str], int] | None = None,
    *,
    independent: bool = False,
) -> Op:
    """Convert a parsed map to an op.

    Args:
        value: a value returned by ``Reader``.
        index: the op's position in its history.
        line: the line number for error messages.
        names: returns a number for a named process. It is called with an empty name for a
            transaction without a process. If None, such events are rejected.
        independent: whether the value of a client operation is ``[key value]``, unless the map has
            its own ``:independent`` entry.

    Raises:
        EdnError: the map is not an operation.
    """
    if independent:
        op = op_of_value(value, index, line, names)
        if op.process == NEMESIS or op.key is not None or "independent" in (op.ext or {}):
            return op
        split = split_key(op)
        if split is None:
            raise EdnError(
                line,
                "the operation's :value must be a [key value] pair, because the file is "
                "being read as a history of several independent keys",
            )
        return split
    map_ = value.value if isinstance(value, Tagged) else value
    if not isinstance(map_, EdnMap):
        raise EdnError(
            line,
            "this entry is not an operation: expected a map with the keys :process, :type "
            "and :f",
        )
    fields = _fields(map_)
    if is_transaction(fields.get("value")):  # Elle requires neither :f nor :process
        if fields.get("f") is None:
            fields["f"] = "txn"
        if fields.get("process") is None and names is not None:
            fields["process"] = names("")
    for name in ("process", "type", "f"):
        if name not in fields:
            raise EdnError(line, f"the operation is missing the required key :{name}")
    process, time_ns = _process(fields["process"], names), _integer(fields.get("time", -1))
    kind = fields["type"] if isinstance(fields["type"], str) else None
    for name, is_valid, expected in (
        ("process", process is not None, "a number or :nemesis"),
        ("type", kind in _TYPES, ":invoke, :ok, :fail or :info"),
        ("time", time_ns is not None, "an integer number of nanoseconds"),
    ):
        if not is_valid:
            text = edn_text(fields[name])[:40]
            raise EdnError(line, f"invalid value {text} for :{name}: expected {expected}")
    assert process is not None
    assert time_ns is not None
    key, plain_value, was_tuple = _key_and_value(fields, process)
    op = Op(
        index=index,
        time_ns=time_ns,
        process=process,
        type="info" if process == NEMESIS else cast(OpType, str(kind)),
        f="nil" if fields["f"] is None else str(plain_text(fields["f"])),
        key=key,
        value=plain_value,
        node=plain_text(fields.get("node")),
        error=plain_error(fields.get("error")),
        ext=_ext(map_, fields, was_tuple),
    )
    entries = {edn_text(name): edn_text(item) for name, item in map_.pairs}
    is_canonical = map_ is value and entries == fields_of_op(op)
    return op if is_canonical else _with_text(op, edn_text(value))


def _fields(value: EdnMap | Tagged) -> dict[str, Any]:
    """Return the entries with keyword keys of a map, which may be tagged."""
    map_ = value.value if isinstance(value, Tagged) else value
    return {str(key): item for key, item in map_.pairs if isinstance(key, Keyword)}


def is_transaction(value: Any) -> bool:
    """Return whether a value is a vector of micro-operations, such as ``[[:append :x 1]]``."""
    return (type(value) is list and value != []) and all(
        type(micro) is list and len(micro) == 3 and micro[0] in ("r", "w", "append")
        for micro in value
    )


def original_index(value: Any) -> int:
    """Return the :index of a parsed map, or -1. It may differ from the op's position."""
    index = _integer(_fields(value).get("index"))
    return -1 if index is None else index


def _integer(value: Any) -> int | None:
    number = getattr(value, "plain", value)
    return number if type(number) is int else None


def _process(value: Any, names: Callable[[str], int] | None) -> int | None:
    if value == "nemesis":
        return NEMESIS
    name = getattr(value, "plain", value)
    if names is not None and isinstance(name, str) and name:
        return names(value if type(value) is str else edn_text(value))
    return _integer(value)


def _key_and_value(fields: Mapping[str, Any], process: int) -> tuple[Any, Any, bool]:
    """Return the key, the value, and whether a tag or ``:independent`` marked them as a tuple."""
    value: Any = fields.get("value")
    if "key" in fields:
        return plain(fields["key"]), plain(value), False
    pair = _tagged_pair(value)
    if fields.get("independent") is True and type(value) in (list, EdnList):
        is_flat_cas = len(value) == 3 and fields["f"] == "cas"
        pair = [value[0], value[1:]] if is_flat_cas else value if len(value) == 2 else None
    if process == NEMESIS or pair is None:
        return None, plain(value), False
    return plain(pair[0]), plain(pair[1]), True


def _tagged_pair(value: Any) -> list[Any] | None:
    """Unpack ``#jepsen.independent.Tuple{:key 1, :value 2}`` or ``#...MapEntry[1 2]``."""
    if not isinstance(value, Tagged) or not value.tag.endswith(("Tuple", "MapEntry")):
        return None
    inner = value.value
    if isinstance(inner, EdnMap):
        pairs = sorted(inner.pairs, key=lambda pair: not str(pair[0]).startswith("k"))
        inner = [item for _, item in pairs]
    return inner if type(inner) is list and len(inner) == 2 else None


def _ext(map_: EdnMap, fields: Mapping[str, Any], was_tuple: bool) -> dict[str, Any] | None:
    """Return the extra keys merged with the entries of ``:ext``, or None if there are neither."""
    nested = fields.get("ext")
    ext: dict[str, Any] = plain(nested) if isinstance(nested, EdnMap) else {}
    for key, item in map_.pairs:
        if not isinstance(key, Keyword):
            ext[edn_text(key)] = plain(item)
        elif key not in OWN or key == MARK:
            ext[str(key)] = plain(item)
    if "ext" in fields and not isinstance(nested, EdnMap):
        ext["ext"] = plain(nested)
    if "independent" in fields and not was_tuple:
        ext["independent"] = plain(fields["independent"])
    return ext if ext or "ext" in fields else None


# --- the original text of ops from the fast path --------------------------------------------------

_PRINTED_DIFFERENTLY: Final = re.compile(r"[^#]\{|[0-9][.eE]|-0|[0-9]{19}")
"""Matches the maps and numbers that ``edn_text`` might change, and some harmless strings."""


def placed(op: Op, line: str, index: int, *, keep_text: bool) -> Op:
    """Give a new op from ``LineParser`` its index and, if wanted, what ``op_of_value`` would keep."""
    _set_field(op, "index", index)
    if not keep_text:
        return op
    tag, _, rest = line.strip(" \t,\n").partition("{")
    op, text = unmarked(op), "{" + rest
    entries = dict(entry_pattern().findall(text))
    if not tag and entries.get(":index") == str(index) and entries == fields_of_op(op):
        return op
    if _PRINTED_DIFFERENTLY.search(text) or text.count(",") >= len(entries):
        (value,) = Reader.of(line).values()
        return op_of_value(value, op.index, 1)
    return _with_text(op, f"{tag.rstrip()} {text}" if tag else text)


def quick_ops(texts: Sequence[str], start: int, *, keep_text: bool = True) -> list[Op | None]:
    """Parse consecutive maps with the fast path, with None for those that it cannot parse."""
    pairs = zip(LineParser().ops(texts), texts, strict=True)
    return [
        op and placed(op, text, index, keep_text=keep_text)
        for index, (op, text) in enumerate(pairs, start)
    ]


def quick_op(text: str, index: int) -> Op | None:
    return quick_ops([text], index)[0]
