"""Trace each value that a register held back to the updates that produced it.

A *version* is the result of one update.  The version that a cas or an append replaced is its
*predecessor*, and a write has none.  A cas names its predecessor, and a string that was read
reveals the predecessor of every append in it:

    read "a;c;b;"       write "a;"  <-  append "c;"  <-  append "b;"

A value is traced only if exactly one sequence of updates can produce it, whatever the times of the
calls.  That sequence then occurs in every linearization, without another update in between.  All
ways to divide a string are considered, so appended strings may be prefixes, suffixes or
concatenations of each other, unless that gives an observed string a second origin.

The exception is a *shared* value, which several writes and nothing else can produce, such as the nil
that deletes write.  Tracing ends there, and does not determine which of the writes was observed.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.model import NIL, Action
from splitbrain.checkers.linearizable.prepare import Call, Calls

_SEVERAL: Final = -1

Origin = tuple[int, Any]
"""The length of a string's prefix, and the version or written value that has this text."""


class Ambiguous(Exception):
    """More than one sequence of updates can produce an observed value."""


class LineageVersion(msgspec.Struct, eq=False):
    """The state after one update.

    Attributes:
        update: the update, or None for the initial value and for a shared value.
        observer: a completed call that proves that the update took effect after its predecessor.
        text: after an append, a string whose first ``length`` characters are the state.
    """

    update: Call | None
    observer: Call | None = None
    predecessor: LineageVersion | None = None
    text: str = ""
    length: int = 0


class Lineage:
    """The versions that the observed values reveal.

    Attributes:
        versions: the version that each traced update produced, by the number of the call.
        of_value: the version of each traced value.
        shared: the value of each version that stands for several writes.
        reapplied: two versions that the same append produced, if there are any.
        searched: the appends and crashed cas actions that may have produced a shared value.
        inputs: the values to which those actions may have been applied.
        converted: the shared strings for which an append may have found nil or a number instead.
            These three are empty, except in a ``PartialLineage``.

    Raises:
        Ambiguous: the empty string was appended, which can happen unnoticed in any string.
    """

    def __init__(self, updates: Calls, initial: Any) -> None:
        self.initial = LineageVersion(None)
        self.versions: dict[int, LineageVersion] = {}
        self.of_value: dict[Any, LineageVersion] = {}
        self.shared: dict[LineageVersion, Any] = {}
        self.reapplied: tuple[LineageVersion, ...] = ()
        self.searched: set[Action] = set()
        self.inputs: set[Any] = set()
        self.converted: set[LineageVersion] = set()
        self._values_by_text: dict[str, list[Any]] = {}
        """The written values by their text.  It is empty if there are no appends."""
        self._writers: dict[Any, list[Call | None]] = {initial: [None]}
        self._appends: dict[str, Call | None] = {}
        """The call that appended each string, or None if several did."""
        for call in updates:
            value = call.action[-1]
            if call.action[0] == "append":
                self._appends[value] = None if value in self._appends else call
            else:
                self._writers.setdefault(value, []).append(call)
        if "" in self._appends:
            raise Ambiguous
        if self._appends:
            self._index_strings()

    def _index_strings(self) -> None:
        values_by_text = self._values_by_text
        for value in self._writers:
            text = "" if value is NIL else f"{value}"
            if value is not NIL and any(
                f"{call.action[-1]}" != text for call in self.writers_of(value)
            ):
                raise Ambiguous  # 1 and 1.0 are equal, but an append distinguishes them
            values_by_text.setdefault(text, []).append(value)
        self._written_lengths = set(map(len, values_by_text))
        self._shortest = shortest = min(map(len, self._appends), default=1)
        self._lengths_by_ending: dict[str, tuple[int, ...]] = {}
        for text in self._appends:
            ending = text[-shortest:]
            lengths = self._lengths_by_ending.get(ending, ())
            if len(text) not in lengths:
                self._lengths_by_ending[ending] = (*lengths, len(text))

    def trace(self, observer: Call) -> bool:
        """Add the versions that a read or a completed cas reveals.  Return whether they exist.

        Raises:
            Ambiguous: the observed value, or one that led to it, has several origins.
        """
        self._untraced: list[LineageVersion] = []
        """The versions that a cas produced, and whose predecessors are still missing."""
        if observer.action[0] == "cas":
            self._written_by(observer, observer)
        elif self._version_of(observer.action[1], observer) is None:
            return False
        while self._untraced:
            version = self._untraced.pop()
            assert version.update is not None
            version.predecessor = self._version_of(version.update.action[1], observer)
            if version.predecessor is None:
                return False
        return True

    def finish(self) -> None:
        """Complete the lineage after the last call of ``trace``."""

    def writers_of(self, value: Any) -> list[Call]:
        """Return the writes and cas calls whose new value this is."""
        return [writer for writer in self._writers[value] if writer is not None]

    def _written(self, value: Any, observer: Call) -> LineageVersion:
        """Return the version of a value that was written, and that no append can produce."""
        version = self.of_value.get(value)
        writers = self._writers[value]
        if version is not None:
            return version
        if len(writers) == 1:
            return self._written_by(writers[0], observer)
        if any(writer.action[0] == "cas" for writer in self.writers_of(value)):
            raise Ambiguous
        version = self.of_value[value] = LineageVersion(None)
        self.shared[version] = value
        return version

    def _written_by(self, writer: Call | None, observer: Call) -> LineageVersion:
        if writer is None:
            return self.initial
        version = self.versions.get(writer.number)
        if version is None:
            version = self.versions[writer.number] = LineageVersion(writer, observer)
            if writer.action[0] == "cas":
                self._untraced.append(version)
        return version

    def _version_of(self, value: Any, observer: Call) -> LineageVersion | None:
        """Return the version that has this value, or None if no updates can produce it."""
        version = self.of_value.get(value)
        if version is not None:
            return version
        if self._values_by_text and isinstance(value, str):
            version = self._parse(value, observer)
        elif value in self._writers:
            version = self._written(value, observer)
        if version is not None:
            self.of_value[value] = version
        return version

    def _parse(self, text: str, observer: Call) -> LineageVersion | None:
        """Return the version of a string, and add one for each new append in it."""
        origins, piece_ends = self._divisions(text)
        if not origins:
            return None
        position, version = self._origin(text, origins, piece_ends, observer)
        while position < len(text):
            end = piece_ends[position]
            if end == _SEVERAL:
                raise Ambiguous
            append = self._appends[text[position:end]]
            if append is None:
                version = self._repeated(text[:end], position)
            else:
                version = LineageVersion(append, observer, version, text, end)
                first = self.versions.setdefault(append.number, version)
                if first is not version:
                    self.reapplied = (first, version)
            position = end
        return version

    def _origin(
        self, text: str, origins: list[Origin], piece_ends: dict[int, int], observer: Call
    ) -> tuple[int, LineageVersion | None]:
        """Return where the new appends of a string begin, and the version before them."""
        if len(origins) > 1:
            raise Ambiguous
        position, origin = origins[0]
        if isinstance(origin, LineageVersion):
            return position, origin
        if position == len(text) and text not in self._writers:
            return position, None  # nil is not the empty string, and 1 is not "1"
        return position, self._written(origin, observer)

    def _repeated(self, text: str, begin: int) -> LineageVersion:
        """Return the version of a string whose end, from ``begin``, was appended several times."""
        raise Ambiguous

    def _divisions(self, text: str) -> tuple[list[Origin], dict[int, int]]:
        """Remove appended strings from the end of ``text`` in every possible way.

        Returns:
            The length of each prefix that was reached and that has an origin, together with the
            version or written value.  Also, for each position that was reached, the end of the appended
            string that begins there, or _SEVERAL.
        """
        origins: list[Origin] = []
        piece_ends: dict[int, int] = {}
        ends = [len(text)]
        while ends:
            end = ends.pop()
            begins = []
            for length in self._lengths_by_ending.get(text[end - self._shortest : end], ()):
                piece = text[end - length : end]
                if length > end or piece not in self._appends:
                    continue
                append = self._appends[piece]
                known = None if append is None else self.versions.get(append.number)
                if known and known.length == end and text.startswith(known.text[:end]):
                    origins.append((end, known))  # this prefix is known to have no other origin
                    break
                begins.append(end - length)
            else:
                if end in self._written_lengths:
                    origins += [
                        (end, value) for value in self._values_by_text.get(text[:end], ())
                    ]
                for begin in begins:
                    if begin in piece_ends:
                        piece_ends[begin] = _SEVERAL
                    else:
                        piece_ends[begin] = end
                        ends.append(begin)
        return origins, piece_ends
