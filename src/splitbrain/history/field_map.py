"""The option ``--field``, which maps the field names of another program onto the standard ones.

    value=v                the values are in the field v
    key=request.key        a dotted path names a nested field
    value=input,result     an invocation uses the first of these that it has, a completion the last
    value=from+to          two fields form a list, such as the [old, new] of a cas
    output=cas:swapped     the field applies only to one function
    f:read=0               the function that the file calls 0 is read
    outcome=swapped        a completion failed if this field is false
    failed=aborted         a completion failed if this field is true
    error:absent=no rows   an error that contains this text means that a read found no value
    error:mismatch=stale   an error that contains this text means that a cas found another value
    version=rev            a put requires this version, and a get returns it
    expected=old           a put requires this value
    ignore=id              the field is harmless

``splitbrain --help`` imports this module, so it must stay fast to import.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from splitbrain.errors import RequestError

TARGETS: Final = (
    "process", "type", "f", "key", "value", "input", "output", "time", "call", "return", "index",
    "node", "error", "outcome", "failed", "version", "expected", "ignore",
)  # fmt: skip
CONDITIONS: Final = ("version", "expected")
_TRANSLATED: Final = ("f", "type", "error")
MISMATCH: Final = "mismatch"
_MEANINGS: Final = ("ok", "absent", MISMATCH, "fail", "info")


class FieldMap(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed values of ``--field``.

    Attributes:
        sources: for each standard name, the fields of the file that hold it.
        words: for ``f``, ``type`` and ``error``, the standard word for each text in the file.
        mismatches: the texts of ``error:mismatch``, which apply after the events have been read.
        ignored: the fields that the user declared harmless.
    """

    sources: Mapping[str, tuple[str, ...]] = {}
    words: Mapping[str, Mapping[str, str]] = {}
    mismatches: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()

    @property
    def error_meanings(self) -> dict[str, str]:
        """The meaning of each error text that an option names."""
        return {**self.words.get("error", {}), **dict.fromkeys(self.mismatches, MISMATCH)}

    @property
    def renames(self) -> bool:
        """Whether the map changes how events are read."""
        return bool(self.sources or self.words or self.removed)

    @property
    def derives_types(self) -> bool:
        """Whether other fields than ``type`` determine the outcome of an event."""
        return "error" in self.words or bool(
            self.sources.keys() & {"error", "outcome", "failed"}
        )

    @property
    def removed(self) -> tuple[str, ...]:
        """The harmless members of values, which the reader removes before a model sees them."""
        return tuple(path for path in self.ignored if path.startswith("value."))

    @property
    def key_extensions(self) -> list[str]:
        """The fields that an option such as ``key=key+table`` adds to the standard key."""
        parts = (text.split("+") for text in self.sources.get("key", ()))
        return [path for first, *rest in parts if first == "key" for path in rest]

    def ignores(self, path: str) -> bool:
        """Return whether a field, or an object that contains it, was declared harmless."""
        return any(f"{path}.".startswith(f"{name}.") for name in self.ignored)

    def joined(self, other: FieldMap) -> FieldMap:
        """Return the map of both lists of options."""
        sources = {
            name: (*self.sources.get(name, ()), *other.sources.get(name, ()))
            for name in (*self.sources, *other.sources)
        }
        words = {
            name: {**self.words.get(name, {}), **other.words.get(name, {})}
            for name in (*self.words, *other.words)
        }
        return FieldMap(
            sources=sources,
            words=words,
            mismatches=self.mismatches + other.mismatches,
            ignored=self.ignored + other.ignored,
        )


NO_FIELDS: Final = FieldMap()


def parse_fields(given: Any) -> FieldMap:
    """Parse a list of ``NAME=FIELD`` texts, or a mapping from names to a field or a list of fields.

    >>> parse_fields(["value=input,result", "f:read=0"]) == parse_fields(
    ...     {"value": ["input", "result"], "f:read": 0}
    ... )
    True

    Raises:
        RequestError: an entry is malformed, or its name is not a standard one.
    """
    sources: dict[str, tuple[str, ...]] = {}
    words: dict[str, dict[str, str]] = {}
    mismatches: tuple[str, ...] = ()
    for text in _texts(given):
        name, _, listed = text.partition("=")
        target, has_word, word = map(str.strip, name.partition(":"))
        fields = tuple(field.strip().removeprefix(":") for field in listed.split(","))
        if not all(fields) or (has_word and not word):
            raise RequestError(
                f"invalid value {text!r} for --field: expected NAME=FIELD, such as value=v"
            )
        allowed = _TRANSLATED if has_word else TARGETS
        if target not in allowed:
            separator = ":" if has_word else "="
            raise RequestError(
                f"invalid value {text!r} for --field: the name before '{separator}' must "
                f"be one of {', '.join(allowed)}"
            )
        if has_word and target == "error" and word not in _MEANINGS:
            raise RequestError(
                f"invalid value {text!r} for --field: the meaning of an error must be one of "
                f"{', '.join(_MEANINGS)}"
            )
        if (target, word) == ("error", MISMATCH):
            mismatches += fields
        elif has_word:
            words.setdefault(target, {}).update(dict.fromkeys(fields, word))
        else:
            sources[target] = (*sources.get(target, ()), *fields)
    ignored = sources.pop("ignore", ())
    return FieldMap(sources=sources, words=words, mismatches=mismatches, ignored=ignored)


def _texts(given: Any) -> list[str]:
    if isinstance(given, str):
        return [given]
    if isinstance(given, Mapping):
        texts = []
        for name, fields in given.items():
            if isinstance(fields, list | tuple):
                texts += [f"{name}={field}" for field in fields]
            else:
                texts.append(f"{name}={fields}")
        return texts
    if isinstance(given, Iterable):
        return [str(text) for text in given]
    raise RequestError(
        f"invalid value {given!r} for 'fields': expected a mapping such as {{'value': 'v'}}"
    )
