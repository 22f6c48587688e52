"""Trace a register in which a few updates cannot be identified by the values that they produced.

``Lineage`` gives up at the first such update.  Here its result becomes a shared value instead, so
that the search must place only that update, and all others still form chains.  This applies to

- a cas whose new value another update also writes;
- an append whose string another update also appends or writes;
- an append of the empty string, which changes nothing, except that it turns nil into "";
- writes of values that an append does not distinguish, such as nil and "".

A string that can be divided in several ways, such as "12" from "1", "2" and "12", stays ambiguous.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.linearizable.lineage import (
    Ambiguous,
    Lineage,
    LineageVersion,
    Origin,
)
from splitbrain.checkers.linearizable.prepare import Call, Calls


class PartialLineage(Lineage):
    """A lineage whose shared values can also result from a cas or an append."""

    def __init__(self, updates: Calls, initial: Any) -> None:
        visible = [call for call in updates if call.action != ("append", "")]
        super().__init__(visible, initial)
        self._alike: set[Any] = set()
        """The values that are shared even if they were written only once."""
        self._crashed_cas: list[Call] = []
        """The crashed cas calls that may have produced a shared value."""
        if len(visible) < len(updates):
            self._allow_empty_appends(visible, initial)
        for text, values in self._values_by_text.items():
            if len(values) > 1:
                self._alike.update(values)
            if text in self._appends:
                self._appends[text] = None
                self._alike.update(values, self._values_by_text.get("", ()))

    def _allow_empty_appends(self, updates: Calls, initial: Any) -> None:
        """Keep all values other than strings out of the chains, because an append changes them."""
        for call in updates:
            if call.action[0] == "cas" and set(map(type, call.action[1:])) != {str}:
                raise Ambiguous
        if not self._appends:
            self._index_strings()
        self.searched.add(("append", ""))
        self._alike.update(value for value in self._writers if type(value) is not str)
        self._alike.add(initial)

    def finish(self) -> None:
        """Share the values that only a crashed cas may have observed."""
        if self._crashed_cas and self._values_by_text:
            raise Ambiguous  # the appends in its expected string may or may not be observed
        for call in self._crashed_cas:  # the list grows during the loop
            self.searched.add(call.action)
            self.inputs.add(call.action[1])
            self._share(call.action[1])

    def _share(self, value: Any) -> LineageVersion:
        """Return the version of a value, which becomes shared unless it has been traced."""
        version = self.of_value.get(value)
        if version is None:
            version = self.of_value[value] = LineageVersion(None)
            self.shared[version] = value
            for writer in self._writers.get(value, ()):
                if writer is not None and writer.crashed and writer.action[0] == "cas":
                    self._crashed_cas.append(writer)
        return version

    def _written(self, value: Any, observer: Call) -> LineageVersion:
        if value in self._alike or len(self._writers[value]) > 1:
            return self._share(value)
        return super()._written(value, observer)

    def _origin(
        self, text: str, origins: list[Origin], piece_ends: dict[int, int], observer: Call
    ) -> tuple[int, LineageVersion | None]:
        if not self._alike.issuperset(origin for _, origin in origins):
            return super()._origin(text, origins, piece_ends, observer)
        end = max(position for position, _ in origins)
        for position, value in origins:
            if position < end:  # the written string may have been appended instead
                if position or piece_ends[0] != end:
                    raise Ambiguous
                self.searched.add(("append", text[:end]))
            self._share(value)
        version = self._share(text[:end])
        if any(position == end and type(value) is not str for position, value in origins):
            self.converted.add(version)
        return end, version

    def _repeated(self, text: str, begin: int) -> LineageVersion:
        self.searched.add(("append", text[begin:]))
        self.inputs.update(self._values_by_text.get(text[:begin], [text[:begin]]))
        return self._share(text)
