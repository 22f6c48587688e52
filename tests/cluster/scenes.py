"""Text-based tests ("scenes") with one request from ``cluster.messages`` per line.

Each unindented line is executed, and the indented lines below it are its expected effects. An empty
line resets the state, and ``#`` starts a comment. ``--rewrite`` replaces the expected effects with
the actual ones, so a new scene only needs its input lines.

A request is written as its name followed by positional or named fields. A field name without a
value means ``True``:

    Prewrite k=1,delete:l 10 ttl_ms=5 use_async_commit

Values have this syntax:

    k, k=value, delete:k, k?exist   a mutation; the first key is the default ``primary``
    !k                              a key that must not exist
    x*300, -                        a long value, an empty value
    two_words                       text with spaces
    5ms+7, max                      timestamps
    1:a..m@3                        region 1, covering [a, m), version 3, on stores 1 to 3
    2                               a peer or a store, by its id
    (Locked (k p 10 ttl_ms=5))      a nested struct, named if several types are possible
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

import msgspec
import pytest

from splitbrain.cluster.messages import PdRequest, key_errors, txn
from splitbrain.cluster.messages.pd_types import StoreMeta
from splitbrain.cluster.messages.region import Context, Epoch, Peer, Region, RegionError
from splitbrain.cluster.mvcc.codec import TS_MAX

MS = 1 << 18
"""One millisecond as an oracle timestamp."""
KINDS = {
    kind.__name__: kind
    for kinds in (
        txn.TxnRequest,
        txn.TxnResponse,
        key_errors.TxnError,
        RegionError,
        PdRequest,
    )
    for kind in get_args(kinds)
}
LOCKING = (txn.Prewrite, txn.PessimisticLock)


def check(path: Path, request: pytest.FixtureRequest, play: Callable[[str], str]) -> None:
    """Compare a scene's output with its file or, with ``--rewrite``, update the file."""
    text = path.read_text()
    if request.config.getoption("--rewrite"):
        path.write_text(play(text))
    else:
        assert play(text) == text


def play(text: str, begin: Callable[[], Any], run: Callable[[Any, str], list[str]]) -> str:
    """Run a scene, and return its text with the actual effects of each line."""
    state, lines = begin(), list[str]()
    for line in text.splitlines():
        if line.startswith("  "):
            continue
        lines.append(line)
        if not line:
            state = begin()
        elif line[0] != "#":
            lines += [f"  {effect}" for effect in run(state, line)]
    return "\n".join(lines) + "\n"


# -- parsing -------------------------------------------------------------------------------------


def number(text: str) -> int:
    if text == "max":
        return TS_MAX
    milliseconds, _, logical = text.partition("ms")
    return int(milliseconds) * MS + int(logical or 0) if "ms" in text else int(text)


def parse_bytes(text: str) -> bytes:
    piece, is_repeated, count = text.partition("*")
    return b"" if text == "-" else piece.encode() * (int(count) if is_repeated else 1)


def mutation(text: str) -> txn.Mutation:
    match = re.fullmatch(r"(?:(\w+):)?([^=?]+)(?:=([^?]*))?(?:\?(\w+))?", text)
    assert match is not None, text
    kind, key, value, assertion = match.groups()
    return txn.Mutation(
        txn.MutationKind[(kind or "put").upper()],
        parse_bytes(key),
        parse_bytes(value or "v"),
        txn.Assertion[(assertion or "none").upper()],
    )


def region(text: str) -> Region:
    match = re.fullmatch(r"(\d+)(?::(.*)\.\.(.*?)(?:@(\d+))?)?", text)
    assert match is not None, text
    id_, start, end, version = match.groups()
    peers = tuple(Peer(number, number) for number in (1, 2, 3))
    epoch = Epoch(1, int(version or 1))
    return Region(int(id_), (start or "").encode(), (end or "").encode(), epoch, peers)


PARSERS: dict[Any, Callable[[str], Any]] = {
    int: number,
    bool: bool,
    float: float,
    str: lambda text: text.replace("_", " "),
    bytes: parse_bytes,
    txn.Mutation: mutation,
    Region: region,
    Peer: lambda text: Peer(int(text), int(text)),
    StoreMeta: lambda text: StoreMeta(int(text), f"n{text}"),
    tuple[bytes, bool]: lambda text: (parse_bytes(text.lstrip("!")), text[0] == "!"),
    tuple[bytes, bytes]: lambda text: tuple(part.encode() for part in text.split("..")),
    tuple[int, int]: lambda text: tuple(map(number, text.split(":"))),
}


def value_of(kind: Any, text: str) -> Any:
    if kind in PARSERS:
        return PARSERS[kind](text)
    if get_origin(kind) is tuple:
        parts = [] if text == "-" else split(text, ",")
        return tuple(value_of(get_args(kind)[0], part) for part in parts)
    options = [option for option in get_args(kind) if option is not type(None)]
    if len(options) == 1:
        return value_of(options[0], text)
    return (
        parse(text[1:-1], None if options else kind) if text[0] == "(" else kind[text.upper()]
    )


def split(text: str, separator: str) -> list[str]:
    """Split at separators that are not in parentheses."""
    return re.findall(rf"(?:[^{separator}()]|\((?:[^()]|\([^()]*\))*\))+", text)


def parse(line: str, kind: Any = None) -> Any:
    """Parse a struct from its name (omitted if ``kind`` is given) and its fields."""
    parts = split(line, " ")
    if kind is None:
        kind = KINDS[parts.pop(0)]
    fields, context = get_type_hints(kind), get_type_hints(Context)
    positional = (name for name in fields if name != "primary" or kind not in LOCKING)
    values: dict[str, Any] = {}
    context_values: dict[str, Any] = {}
    for word in parts:
        name, _, text = word.partition("=")
        if name in fields:
            values[name] = not text or value_of(fields[name], text)
        elif name in context and "context" in fields:
            context_values[name] = not text or value_of(context[name], text)
        else:
            name = next(positional)
            values[name] = value_of(fields[name], word)
    if kind in LOCKING and "primary" not in values:
        first = next(iter(values.values()))[0]
        values["primary"] = first.key if kind is txn.Prewrite else first[0]
    if context_values:
        values["context"] = Context(**context_values)
    return kind(**values)


# -- formatting ----------------------------------------------------------------------------------


def show(value: Any) -> str:
    """Format a value. A struct shows its non-default fields and, if it is a message, its name."""
    if isinstance(value, Region):
        range_ = f"{value.start.decode()}..{value.end.decode()}"
        return f"{value.id}:{range_}@{value.epoch.version}"
    if isinstance(value, Peer | StoreMeta):
        changed = [f"{value.state.name.lower()}"] if getattr(value, "state", 0) else []
        return " ".join([str(value.id), *changed])
    if isinstance(value, msgspec.Struct):
        texts = [type(value).__name__] if value.__struct_config__.tag else []
        for field in msgspec.structs.fields(value):
            content = getattr(value, field.name)
            if content != field.default:
                text = show(content)
                text = f"({text})" if isinstance(content, msgspec.Struct) else text
                texts.append(text if field.name == "kind" else f"{field.name}={text}")
        return " ".join(texts)
    if isinstance(value, tuple):
        return f"[{', '.join(map(show, value))}]"
    if isinstance(value, bytes):
        is_long = len(value) > 20 and len(set(value)) == 1
        return f"{chr(value[0])}*{len(value)}" if is_long else value.decode() or "-"
    if isinstance(value, enum.Enum):
        return value.name.lower()
    if isinstance(value, int) and MS <= value < TS_MAX:
        return f"{value // MS}ms+{value % MS}".removesuffix("+0")
    return "max" if value == TS_MAX else str(value)
