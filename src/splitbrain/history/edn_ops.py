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
from collections.abc import Callable, Mapping
from typing import Any, Final, cast

import msgspec

from splitbrain.env.nesting import check_json_depth
from splitbrain.history.edn_data import (
    EdnError,
    EdnList,
    EdnMap,
    Keyword,
    Reader,
    Tagged,
    edn_text,
    plain,
    quoted,
)
from splitbrain.history.op import NEMESIS, Op, OpType

MARK: Final = "edn"
"""The ``ext`` entry that holds the original text, if the op would be written differently."""

_NAME: Final = re.compile(r"[A-Za-z][\w*+!?<>=.-]*(?:/[A-Za-z][\w*+!?<>=.-]*)?", re.ASCII)
_DIGITS: Final = re.compile(r"-?[1-9]\d{0,17}|0", re.ASCII)
_CODED: Final = re.compile(r"([A-Za-z][\w*+!?<>=.-]*): (.+)", re.ASCII | re.DOTALL)
_TYPES: Final = {kind: f":{kind}" for kind in ("invoke", "ok", "fail", "info")}
OWN: Final = frozenset(
    {"index", "time", "type", "process", "f", "value", "key", "node", "error", "ext"}
    | {"independent", MARK}
)
"""Reserved field names, which cannot be used as extra keys."""
_ENCODE: Final = msgspec.json.Encoder(order="deterministic").encode
"""Used for comparisons, because it distinguishes 1, 1.0 and true, which are equal in Python."""


# --- writing ------------------------------------------------------------------------------------


def line_of_op(op: Op) -> str:
    """Format an op as a single-line EDN map, without a trailing newline.

    >>> print(line_of_op(Op(index=3, process=-1, type="info", f="start-kill", value={"id": "k1"})))
    {:index 3, :type :info, :process :nemesis, :f :start-kill, :value {:id "k1"}}
    """
    text = _original_text(op)
    if text is not None:
        new_op = _parse_again(op, text)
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


def _parse_again(op: Op, text: str) -> Op | None:
    """Parse the text into an op, with the index and process of ``op``, and a key if it has one."""
    new_op = quick_op(text, op.index)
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
    fields[":process"] = ":nemesis" if nemesis else str(op.process)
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
    if txn and (type(value) is list or type(value) is tuple):
        return "[" + " ".join([_micro_text(micro) for micro in value]) + "]"
    if isinstance(value, Mapping):
        pairs = [f"{_key_text(key)} {value_text(item)}" for key, item in value.items()]
        return "{" + ", ".join(pairs) + "}"
    if type(value) is list or type(value) is tuple:
        return "[" + " ".join([value_text(item) for item in value]) + "]"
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
    return _parse_again(moved, line_of_op(op)) or moved


def split_key(op: Op) -> Op | None:
    """Split an op's ``[key value]`` value into its key and value fields.

    A cas may also have ``[key old new]``. Return None if the value has neither form.
    """
    if op.key is not None or type(op.value) is not list:
        return None
    return _split_value(op, line_of_op(op))


def _split_value(op: Op, text: str) -> Op | None:
    value = op.value
    if type(value) is not list or len(value) not in (2, 3) or value[0] is None:
        return None
    if len(value) == 3 and op.f != "cas":
        return None
    if "#" in text:  # the value may be a set, or have a tag
        (parsed,) = Reader.of(text).values()
        if type(_fields(parsed).get("value")) not in (list, EdnList):
            return None
    inner = value[1] if len(value) == 2 else value[1:]
    return _with_text(msgspec.structs.replace(op, key=value[0], value=inner), text)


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
        f="nil" if fields["f"] is None else str(_text(fields["f"])),
        key=key,
        value=plain_value,
        node=_text(fields.get("node")),
        error=_error(fields.get("error")),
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


def _text(value: Any) -> str | None:
    return None if value is None else str(value) if isinstance(value, str) else edn_text(value)


def _error(value: Any) -> str | None:
    if type(value) is list and len(value) == 2 and isinstance(value[0], Keyword):
        code, detail = value
        if type(detail) is str:
            return f"{code}: {detail}"
    return _text(value)


# --- fast path -----------------------------------------------------------------------------------
# Parsing token by token takes about 150 microseconds per line. Nearly all lines of a long history
# are simple enough for two regular expressions, which produce the same op in a tenth of the time.

LINE: Final = re.compile(r'\{[^{}"\\;#()\n]*(?:"[^"\\\n]*"[^{}"\\;#()\n]*)*\}')
"""Matches a map that contains no maps, sets, lists, tags, comments or escapes."""

_FIELD: Final = re.compile(
    r""" :([A-Za-z][A-Za-z0-9_-]*)[ ]
         ( 0 | -?[1-9][0-9]{0,17} | nil | true | false | :[A-Za-z][A-Za-z0-9_-]*
         | "[^"\\\x00-\x1f\x7f]*" | \[[A-Za-z0-9_:\-\[\]\ "]*\] ) (?:,[ ]|\}$) """,
    re.VERBOSE,
)
_NONCANONICAL_NUMBER: Final = re.compile(r"-0|[0-9]{19}")
"""Matches numbers in a vector that would be written back differently."""
_KEYWORD: Final = re.compile(r":([A-Za-z][A-Za-z0-9_-]*)")
_LITERALS: Final[dict[str, Any]] = {"nil": None, "true": True, "false": False}
_UNCOMMON_FIELDS: Final = OWN - {"index", "time", "type", "process", "f", "value"}
_DECODE: Final = msgspec.json.Decoder().decode
_UNPARSED: Final = object()


def quick_op(text: str, index: int) -> Op | None:
    """Parse the text of a simple map in canonical form. Return None for any other text."""
    fields = _field_texts(text)
    if fields is None:
        return None
    same_index = fields.pop("index", "") == str(index)
    kind = fields.pop("type", "")[1:]
    time_ns = _natural_number(fields.pop("time")) if "time" in fields else -1
    process = fields.pop("process", "")
    number = NEMESIS if process == ":nemesis" else _natural_number(process)
    f, literal = fields.pop("f", ""), fields.pop("value", None)
    if (
        kind not in _TYPES
        or f[:1] != ":"
        or literal is None
        or number is None
        or time_ns is None
    ):
        return None
    value = _parse_literal(literal)
    is_canonical = None if value is _UNPARSED else _is_canonical(literal, value, f)
    if is_canonical is None or (number == NEMESIS and kind != "info"):
        return None
    op = Op(
        index=index,
        time_ns=time_ns,
        process=number,
        type=cast(OpType, kind),
        f=f[1:],
        value=value,
        ext=None if is_canonical and same_index else {MARK: text},
    )
    return _with_other_fields(op, fields) if fields else op


def quick_original_index(text: str) -> int:
    """Return the :index in a text that ``quick_op`` accepted, or -1."""
    index = _parse_literal((_field_texts(text) or {}).get("index", "nil"))
    return index if type(index) is int else -1


def _field_texts(text: str) -> dict[str, str] | None:
    pairs = _FIELD.findall(text)
    if "{" + ", ".join([f":{name} {literal}" for name, literal in pairs]) + "}" != text:
        return None
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else None


def _natural_number(text: str) -> int | None:
    return int(text) if text.isdigit() else None


def _parse_literal(text: str) -> Any:
    if text[0] == "[":
        return _parse_vector(text)
    if text in _LITERALS:
        return _LITERALS[text]
    if text[0] == '"':
        return text[1:-1]
    return text[1:] if text[0] == ":" else int(text)


def _parse_vector(text: str) -> Any:
    """Parse a vector as JSON, which rejects unbalanced brackets and all but simple tokens."""
    if _NONCANONICAL_NUMBER.search(text):
        return _UNPARSED
    json_text = '"'.join(_KEYWORD.split(text)) if ":" in text else text
    try:
        check_json_depth(json_text)  # the slow path reports excessive nesting
        return _DECODE(json_text.replace(" ", ",").replace("nil", "null"))
    except msgspec.DecodeError:
        return _UNPARSED


def _is_canonical(text: str, value: Any, f: str) -> bool | None:
    """Return whether the value would be written as this text, or None if that is costly to determine.

    Only the functions of micro-operations are written as keywords.
    """
    if text[0] != "[":
        return text[0] != ":"
    if '"' in text:
        return value_text(value, txn=f == ":txn") == text or None
    if f != ":txn":
        return ":" not in text
    functions = [
        1 for micro in value if type(micro) is list and micro and type(micro[0]) is str
    ]
    return text.count(":") == len(functions)


def _with_other_fields(op: Op, fields: dict[str, str]) -> Op | None:
    """Add the error, node, key and extra fields to an op."""
    error, node = fields.pop("error", None), fields.pop("node", None)
    key, value = None, op.value
    if "independent" in fields:
        if fields.pop("independent") != "true" or op.process == NEMESIS:
            return None
        if op.f == "txn" or type(value) is not list or len(value) != 2 or value[0] is None:
            return None
        key, value = value
    if (error is not None and error[0] != ":") or (node is not None and node[0] != '"'):
        return None
    if not _UNCOMMON_FIELDS.isdisjoint(fields) or any(
        text[0] in ":[" for text in fields.values()
    ):
        return None
    ext = {**{name: _parse_literal(text) for name, text in fields.items()}, **(op.ext or {})}
    return msgspec.structs.replace(
        op,
        key=key,
        value=value,
        node=None if node is None else node[1:-1],
        error=None if error is None else error[1:],
        ext=ext or None,
    )
