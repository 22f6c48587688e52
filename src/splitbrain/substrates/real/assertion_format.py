"""Reads the JSON lines that Antithesis's SDKs write. ``env.assertions`` writes the same format."""

from __future__ import annotations

import json
import re
import zlib
from typing import Any, Final, Literal

import msgspec

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.env.coverage import Violation
from splitbrain.substrates.real.assertion_recovery import (
    START,
    RawDetails,
    partial_record,
    whole_record,
)

_DETAILS_MAX: Final = 1000
_MESSAGE_MAX: Final = 200
_EXCERPT_MAX: Final = 60
_EVENT: Final = re.compile(r'\{\s*"[^"]+"\s*:')


class _Assertion(msgspec.Struct):
    """One evaluation of an assertion or, without ``hit``, only its declaration.

    The SDK for Python writes any value as the message or the condition, and tests the latter's truth.
    """

    message: object
    assert_type: Literal["always", "sometimes", "reachability"]
    hit: bool
    must_hit: bool
    condition: object
    location: object = None
    details: object = None

    @property
    def name(self) -> str:
        """The message as a short line that is never blank."""
        name = _printable(str(self.message))
        if len(name) > _MESSAGE_MAX:  # the checksum keeps similar messages apart
            return f"{name[:_MESSAGE_MAX]}... {zlib.crc32(name.encode()):08x}"
        return name if name.strip() else f"unnamed assertion {name!r}"

    @property
    def has_failed(self) -> bool:
        if self.assert_type == "reachability":
            return self.hit and not self.must_hit
        return self.assert_type == "always" and self.hit and not self.condition

    @property
    def is_met(self) -> bool:
        return self.hit and (bool(self.condition) or self.assert_type != "sometimes")

    def describe(self, outcome: str = "") -> str:
        function: str = self.assert_type
        if function == "reachability":
            function = "reachable" if self.must_hit else "unreachable"
        message = _shortened(repr(self.message), _DETAILS_MAX)
        text = f"{function}({message}) {outcome}".rstrip()
        if isinstance(self.location, dict) and self.location.get("file"):
            text += f" at {self.location['file']}:{self.location.get('begin_line')}"
        return _printable(text)

    def describe_failure(self) -> str:
        text = self.describe("was false" if self.assert_type == "always" else "was reached")
        if self.details in (None, {}, ""):
            return text
        try:
            details = json.dumps(self.details)
        except RecursionError:
            return text
        if isinstance(self.details, RawDetails):
            details = details[1:-1].replace('\\"', '"')  # control characters stay escaped
        return f"{text}, with {_shortened(details, _DETAILS_MAX)}"


class AssertionReader:
    """Reads one stream of lines, and adds what they report to a ``NodeAssertions``.

    Details can contain line breaks. A record without an end is therefore held back, together with
    the lines after it. If a later line ends it, those lines were its details. If the stream ends
    first, it was cut off, and they are records.

    Attributes:
        language: the language of the SDK, if it has reported one.
    """

    def __init__(self, node: str) -> None:
        self.language = ""
        self._node = node
        self._partial_line = bytearray()
        self._held: list[str] = []

    def read(self, data: bytes, found: NodeAssertions) -> None:
        complete, newline, rest = data.rpartition(b"\n")
        if newline:
            for line in (self._partial_line + complete).split(b"\n"):
                self._read_line(line.decode(errors="replace") + "\n", found)
            self._partial_line.clear()
        self._partial_line += rest

    def finish(self, found: NodeAssertions) -> None:
        """Read what is incomplete, because the stream has ended."""
        self._read_line(self._partial_line.decode(errors="replace"), found)
        self._partial_line.clear()
        held, self._held = self._held, []
        for text in held:
            if not self._read_whole(text, found):
                self._read_cut_off(text, found)

    def _read_line(self, line: str, found: NodeAssertions) -> None:
        for text in _records(line):
            if self._held:
                self._held.append(text)
                if not _EVENT.match(text) and (fields := whole_record("".join(self._held))):
                    self._add(fields, self._held[0], found)
                    self._held.clear()
            elif not self._read_whole(text, found):
                if START.match(text):
                    self._held.append(text)
                else:
                    self._read_cut_off(text, found)

    def _read_whole(self, text: str, found: NodeAssertions) -> bool:
        """Read a record if it is complete. Keys that are not known here are the program's events."""
        record = _decode(text)
        if record is None:
            if fields := whole_record(text) if START.match(text) else None:
                self._add(fields, text, found)
                return True
            return bool(_EVENT.match(text)) and '"antithesis_assert"' not in text
        match record:
            case {"antithesis_assert": fields} if fields is not None:
                self._add(fields, text, found)
            case {"antithesis_sdk": {"language": {"name": str(language)}}}:
                self.language = language
        return True

    def _read_cut_off(self, text: str, found: NodeAssertions) -> None:
        failure_count = len(found.violations)
        if fields := partial_record(text):
            self._add(fields, text, found, only_failure=True)
        if len(found.violations) > failure_count:
            return
        if text.endswith("\n"):
            note_damage(found, self._node, f"has the malformed line {_excerpt(text)}")
        else:
            excerpt = _excerpt(text)
            found.skipped.append(
                f"an assertion that {self._node} had not finished writing: {excerpt}"
            )

    def _add(
        self, fields: object, text: str, found: NodeAssertions, *, only_failure: bool = False
    ) -> None:
        try:
            assertion = msgspec.convert(fields, _Assertion)
        except msgspec.ValidationError as error:
            note_damage(found, self._node, f"has the malformed line {_excerpt(text)}: {error}")
            return
        if isinstance(assertion.condition, str) and self.language != "Python":  # even "false"
            note_damage(found, self._node, f"has a string as its condition: {_excerpt(text)}")
            return
        name = assertion.name
        if assertion.must_hit and not only_failure:
            found.declared.setdefault(name, assertion.describe())
            if assertion.is_met:
                found.met.add(name)
        if assertion.has_failed:
            found.violations.append(
                Violation(name, assertion.describe_failure(), (self._node,))
            )


def note_damage(found: NodeAssertions, node: str, predicate: str) -> None:
    found.damage = found.damage or f"the file with the assertions of {node} {predicate}"


def _records(line: str) -> list[str]:
    """Remove a hole from a line, and separate a whole record from one that was cut off before it."""
    line = line.lstrip("\0 \t\r\n")
    starts = [match.start() for match in re.finditer(f"(?={START.pattern})", line)]
    if starts and starts[-1] and _decode(line) is None and _decode(line[starts[-1] :]):
        return [line[: starts[-1]], line[starts[-1] :]]
    return [line] if line else []


def _excerpt(text: str) -> str:
    return repr(text[:_EXCERPT_MAX].strip())


def _shortened(text: str, length_max: int) -> str:
    return text if len(text) <= length_max else f"{text[:length_max]}..."


def _printable(text: str) -> str:
    """Escape control characters, and lone surrogates, which a history cannot store."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def _decode(text: str) -> dict[str, Any] | None:
    """Unlike msgspec's parser, the standard one accepts the NaN that Python writes in details."""
    try:
        record = json.loads(text, strict=False, object_pairs_hook=_unique_keys)
    except (ValueError, RecursionError):
        return None
    return record if isinstance(record, dict) else None


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Reject a repeated key, with which unescaped details could replace a field of the assertion."""
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("repeated key")
    return fields
