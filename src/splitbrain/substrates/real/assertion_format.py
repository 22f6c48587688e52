"""Reads the JSON lines that Antithesis's SDKs write. ``env.assertions`` writes the same format."""

from __future__ import annotations

import json
from typing import BinaryIO, Final, Literal

import msgspec

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.env.coverage import Violation

_DETAILS_MAX: Final = 1000
_EXCERPT_MAX: Final = 60
_COMPARED_BYTES: Final = 1 << 16


class _Location(msgspec.Struct):
    file: str | None = None
    begin_line: int | None = None


class _Assertion(msgspec.Struct):
    """One evaluation of an assertion or, without ``hit``, only its declaration."""

    message: str
    assert_type: Literal["always", "sometimes", "reachability"]
    hit: bool
    must_hit: bool
    condition: bool
    location: _Location | None = None
    details: object = None

    @property
    def has_failed(self) -> bool:
        if self.assert_type == "reachability":
            return self.hit and not self.must_hit
        return self.assert_type == "always" and self.hit and not self.condition

    @property
    def is_met(self) -> bool:
        return self.hit and (self.condition or self.assert_type != "sometimes")

    def describe(self, outcome: str = "") -> str:
        function: str = self.assert_type
        if function == "reachability":
            function = "reachable" if self.must_hit else "unreachable"
        text = f"{function}({self.message!r}) {outcome}".rstrip()
        if self.location and self.location.file:
            text += f" at {self.location.file}:{self.location.begin_line}"
        return _encodable(text)

    def describe_failure(self) -> str:
        text = self.describe("was false" if self.assert_type == "always" else "was reached")
        if self.details in (None, {}):
            return text
        details = json.dumps(self.details)
        if len(details) > _DETAILS_MAX:
            details = f"{details[:_DETAILS_MAX]}..."
        return f"{text}, with {details}"


class _Line(msgspec.Struct):
    """The other keys of a line are versions, hints for a search, and the program's own events."""

    antithesis_assert: _Assertion | None = None


class AssertionReader:
    """Follows a node's file as it grows.

    Attributes:
        found: what has been read since the last call of ``take``.
        may_be_emptied: whether a new start of the program may have emptied the file.
    """

    def __init__(self, node: str) -> None:
        self.found = NodeAssertions()
        self.may_be_emptied = False
        self._node = node
        self._offset = 0
        self._last_bytes = b""

    def take(self) -> NodeAssertions:
        found = self.found
        self.found = NodeAssertions()
        return found

    def rewind(self) -> None:
        self._offset = 0
        self._last_bytes = b""

    def read(self, file: BinaryIO, *, is_last: bool = False) -> None:
        """Read the new lines. Only the last read of an incarnation includes an incomplete one."""
        file.seek(self._offset - len(self._last_bytes))
        if file.read(len(self._last_bytes)) != self._last_bytes:
            if not self.may_be_emptied:
                self.note_damage("was emptied or overwritten while the node ran")
            self.rewind()
            file.seek(0)
        self.may_be_emptied = False
        data = file.read()
        if not is_last:
            data = data[: data.rfind(b"\n") + 1]
        self._offset += len(data)
        self._last_bytes = (self._last_bytes + data)[-_COMPARED_BYTES:]
        for line in data.splitlines(keepends=True):
            if line.strip():
                self._read_line(line)

    def note_damage(self, predicate: str) -> None:
        if not self.found.damage:
            self.found.damage = f"the file with the assertions of {self._node} {predicate}"

    def _read_line(self, line: bytes) -> None:
        try:
            assertion = _decode(line)
        except (ValueError, msgspec.ValidationError, RecursionError) as error:
            excerpt = line[:_EXCERPT_MAX].decode(errors="replace").strip()
            if line.endswith(b"\n"):
                self.note_damage(f"has the malformed line {excerpt!r}: {error}")
            else:
                text = f"an assertion that {self._node} had not finished writing: {excerpt!r}"
                self.found.skipped.append(text)
            return
        if assertion is None:
            return
        name = _encodable(assertion.message)
        if assertion.must_hit:
            self.found.declared.setdefault(name, assertion.describe())
            if assertion.is_met:
                self.found.met.add(name)
        if assertion.has_failed:
            violation = Violation(name, assertion.describe_failure(), (self._node,))
            self.found.violations.append(violation)


def _encodable(text: str) -> str:
    """Escape lone surrogates, which JSON allows but a history cannot store."""
    return text.encode(errors="backslashreplace").decode()


def _decode(line: bytes) -> _Assertion | None:
    """Unlike msgspec's parser, the standard one accepts the NaN that Python writes in details."""
    return msgspec.convert(json.loads(line), _Line).antithesis_assert
