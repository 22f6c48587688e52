"""Packs operations into the report, for search, links and zooming.

Operations are stored in columns (numbers as deltas, strings as indexes into a table) and encoded as
JSON, gzip and base64, which browsers can decode natively. This takes about 15 bytes per operation.
Values are truncated to fit the space that the rest of the page leaves.

Statistics are computed beforehand, so rates, percentiles, availability and the charts of the whole
run cover all operations. If a run has too many operations for the page, a sample is embedded,
chosen in this order until the page is full:

1. The operations shown on anomaly cards.
2. For each card in turn, the neighbors of its operations, both on the same key and on any key. A
   card's neighbors are included only if all of them fit.
3. Other operations that are involved in anomalies.
4. Failed and indeterminate operations, and the slowest ones.
5. An evenly spaced sample of the rest.
"""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt
from markupsafe import Markup

from splitbrain.history.named_process import name_of
from splitbrain.results.report.frame import OK, Frame, Ints
from splitbrain.results.report.size_limits import NAME_MAX, VALUE_MAX, abbreviate, cut
from splitbrain.results.text import count, key_text, plural, value_text

LIMIT = 120_000
"""The maximum number of operations in a page."""

_NEIGHBORS_MAX = 400
_NEIGHBORS_MIN = 20
_NEIGHBORS_TOTAL = 4_000
"""The maximum number of neighbors on each side, summed over an anomaly's operations."""

_SLOWEST_SHARE = 50

_TEXT_BUDGET = 6_000_000
"""The total size of all values before compression. Long values are truncated to fit."""

_LEAST_VALUE_MAX = 48
_FIRST_VALUE_MAX = 400
"""The first attempt allows at least this many bytes per value."""

_UNCUT_NAMES_FROM = 80
"""Names are not truncated as long as values may have at least this many bytes."""

_SUBSAMPLE_ROWS = 1_000
_CLEARLY_TOO_LARGE = 2.5
_ABSENT = -1


def script_json(value: Any) -> Markup:
    r"""Encode JSON for a ``<script>`` element: ASCII only, without ``<``, ``>`` or ``&``.

    >>> print(script_json({"a": "</script><!-- \u2028"}))
    {"a":"\u003c/script\u003e\u003c!-- \u2028"}
    """
    text = json.dumps(value, ensure_ascii=True, separators=(",", ":"), default=repr)
    for char in "<>&":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return Markup(text)  # noqa: S704 - escaped just above


# --- the sample ----------------------------------------------------------------------------------


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """The operations that are embedded in a page.

    Attributes:
        rows: their rows in the frame, ascending.
        is_even_sample: for each row, whether it belongs to the evenly spaced sample and so
            represents ``weight`` operations.
        weight: 1.0 if nothing was omitted.
        description: a description of the sample for the page, or empty if nothing was omitted.
    """

    rows: Ints
    is_even_sample: npt.NDArray[np.bool_]
    weight: float = 1.0
    description: str = ""


class _Choice:
    """The operations chosen so far, and a description of each group."""

    def __init__(self, total: int) -> None:
        self.chosen = np.zeros(total, np.bool_)
        self.descriptions: list[str] = []

    def add(self, rows: Ints, count_max: int, name: str) -> None:
        """Add at most ``count_max`` of ``rows``, evenly spaced."""
        new_rows = rows[~self.chosen[rows]]
        added = (
            new_rows
            if len(new_rows) <= count_max
            else new_rows[_evenly_spaced(len(new_rows), count_max)]
        )
        self.chosen[added] = True
        if len(added):
            all_prefix = "all " if len(added) == len(new_rows) else ""
            total_clause = "" if all_prefix else f" of {count(len(new_rows))}"
            self.descriptions.append(f"{all_prefix}{count(len(added))}{total_clause} {name}")

    def add_neighbors(
        self, frame: Frame, cases: Sequence[Sequence[int]], count_max: int
    ) -> None:
        """Add the neighbors of each case in turn, and stop at the first case that does not fit."""
        count_before, case_count = int(self.chosen.sum()), 0
        for rows in cases:
            neighbors = _neighbors_of(frame, rows, min(_NEIGHBORS_TOTAL, count_max // 8))
            new_rows = neighbors[~self.chosen[neighbors]]
            if int(self.chosen.sum()) - count_before + len(new_rows) > count_max:
                break
            self.chosen[new_rows] = True
            case_count += 1
        added_count = int(self.chosen.sum()) - count_before
        if added_count:
            first_cases = f"the first {plural(case_count, 'anomaly', 'anomalies')}"
            cases_text = "those" if case_count == len(cases) else first_cases
            self.descriptions.append(f"all {count(added_count)} near {cases_text}")


def choose(
    frame: Frame, cases: Sequence[Sequence[int]], others: Sequence[int] = (), limit: int = LIMIT
) -> Sample:
    """Choose all operations, or a sample of about ``limit``.

    Args:
        frame: the operations.
        cases: the rows shown on each anomaly card, most important card first.
        others: other rows that are involved in anomalies.
        limit: the maximum number of operations. Those on cards are always included.
    """
    total = len(frame)
    sample_weight = frame.overview.weight if frame.overview else 1
    if total <= limit:
        is_weighted = frame.is_sampled & (sample_weight > 1)
        return Sample(
            rows=np.arange(total), is_even_sample=is_weighted, weight=float(sample_weight)
        )
    choice = _Choice(total)
    card_rows = np.unique(np.asarray([row for case in cases for row in case], np.int64))
    choice.add(card_rows, total, "shown with the anomalies")
    choice.add_neighbors(frame, cases, limit // 2 - len(card_rows))
    anomaly_rows = np.unique(np.asarray(others, np.int64))
    choice.add(anomaly_rows, limit // 10, "others involved in an anomaly")
    is_single = ~frame.is_sampled | (sample_weight == 1)
    unsuccessful = np.flatnonzero((frame.outcome != OK) & is_single)
    choice.add(unsuccessful, limit // 5, "that failed or whose outcome is unknown")
    slowest = np.argpartition(-frame.latency_ns, limit // _SLOWEST_SHARE)[
        : limit // _SLOWEST_SHARE
    ]
    choice.add(
        np.sort(slowest[is_single[slowest]]),
        limit // _SLOWEST_SHARE,
        "with the highest latency",
    )
    other_rows = np.flatnonzero(~choice.chosen & frame.is_sampled)
    free_count = max(1, limit - int(choice.chosen.sum()))
    is_even_sample = np.zeros(total, np.bool_)
    is_even_sample[other_rows[_evenly_spaced(len(other_rows), free_count)]] = True
    weight = sample_weight * len(other_rows) / max(1, int(is_even_sample.sum()))
    rows = np.flatnonzero(choice.chosen | is_even_sample)
    descriptions = [*choice.descriptions, f"one in {weight:.1f} of the rest"]
    return Sample(
        rows=rows,
        is_even_sample=is_even_sample[rows],
        weight=weight,
        description=", ".join(descriptions),
    )


def _neighbors_of(frame: Frame, rows: Sequence[int], total_max: int) -> Ints:
    reach = min(_NEIGHBORS_MAX, max(_NEIGHBORS_MIN, total_max // max(1, len(rows))))
    return np.union1d(
        *(frame.rows_near(rows, reach, same_key=same_key) for same_key in (True, False))
    )


def _evenly_spaced(total: int, count: int) -> Ints:
    """``count`` evenly spaced indexes below ``total``."""
    return np.unique(np.linspace(0, total - 1, min(total, count)).astype(np.int64))


# --- the encoding --------------------------------------------------------------------------------


class _TextTable:
    """A table of distinct strings, because small numbers and common words repeat often."""

    def __init__(self, length_max: int) -> None:
        self.table: list[str] = []
        self.cut_positions: set[int] = set()
        self._positions: dict[str, int] = {}
        self._simple_positions: dict[Any, int] = {}
        self._length_max = length_max
        self._name_max = NAME_MAX if length_max >= _UNCUT_NAMES_FROM else length_max

    def text(self, text: str) -> int:
        position = self._positions.get(text)
        if position is None:
            position = self._positions[text] = len(self.table)
            self.table.append(text)
        return position

    def value(self, value: Any) -> int:
        """Return the position of a value's JSON text, or ``_ABSENT`` for None."""
        if value is None:
            return _ABSENT
        # The key includes the type: True == 1 and 1 == 1.0, but their texts differ.
        simple_key = (type(value), value) if isinstance(value, int | str) else None
        position = self._simple_positions.get(simple_key) if simple_key is not None else None
        if position is None:
            short_value = abbreviate(value, self._length_max)
            position = self.text(value_text(short_value))
            if short_value is not value:
                self.cut_positions.add(position)
            elif simple_key is not None:
                self._simple_positions[simple_key] = position
        return position

    def error(self, error: str | None) -> int:
        """Return the position of an error message, which is shown without quotes."""
        if error is None:
            return _ABSENT
        short_error = cut(error, max(self._name_max, self._length_max))
        position = self.text(key_text(short_error))
        if short_error is not error:
            self.cut_positions.add(position)
        return position

    def column(self, name_indexes: Ints, names: list[str]) -> list[int]:
        """Convert a column of indexes into ``names`` to positions in this table."""
        unique_indexes, inverse = np.unique(name_indexes, return_inverse=True)
        positions = [
            self.text(cut(names[index], self._name_max)) if index >= 0 else _ABSENT
            for index in unique_indexes.tolist()
        ]
        column: list[int] = np.asarray(positions, np.int64)[inverse].tolist()
        return column


def pack(
    frame: Frame, workers: Ints, choice: Callable[[int], Sample], budget: int
) -> tuple[str, Sample]:
    """Encode operations as at most ``budget`` bytes of base64, and return it with the sample.

    Values are truncated until they fit. Once they would be too short to distinguish, the sample is
    reduced instead.

    Args:
        frame: all operations.
        workers: the worker of each row in the frame.
        choice: returns a sample of at most the given number of operations.
        budget: the maximum length of the base64 text.
    """
    limit = LIMIT
    sample = choice(limit)
    rows = max(1, len(sample.rows))
    length = max(_FIRST_VALUE_MAX, min(VALUE_MAX, _TEXT_BUDGET // (2 * rows)))
    subsample = _subsample(sample)
    # Estimate the size from a subsample, which is much cheaper than encoding everything.
    scale = rows / max(1, len(subsample.rows)) / _CLEARLY_TOO_LARGE
    while (
        length > _LEAST_VALUE_MAX
        and scale * len(_columns_text(frame, subsample, workers, length)) > budget
    ):
        length = max(_LEAST_VALUE_MAX, length // 2)
    text = _columns_text(frame, sample, workers, length)
    while len(text) > budget and limit > 1:
        subsample = _subsample(sample)
        scale_of_text = len(text) / len(_columns_text(frame, subsample, workers, length))
        shrinkage, target_size = 1.0, 0.92 * budget
        while shrinkage * target_size < len(text) and length > _LEAST_VALUE_MAX:
            length = max(_LEAST_VALUE_MAX, length * 3 // 4)
            shrinkage = len(text) / (
                scale_of_text * len(_columns_text(frame, subsample, workers, length))
            )
        if shrinkage * target_size < len(text):
            limit = int(min(limit, len(sample.rows)) * shrinkage * target_size / len(text))
            sample = choice(limit)
        text = _columns_text(frame, sample, workers, length)
    return text, sample


def _subsample(sample: Sample) -> Sample:
    step = max(1, len(sample.rows) // _SUBSAMPLE_ROWS)
    return Sample(rows=sample.rows[::step], is_even_sample=sample.is_even_sample[::step])


def _columns_text(frame: Frame, sample: Sample, workers: Ints, length: int) -> str:
    """Encode the sample's columns, with values truncated to ``length`` bytes."""
    rows = sample.rows
    texts = _TextTable(length)
    pairs = [frame.events_of(row) for row in rows.tolist()]
    first = np.asarray([begin.index for begin, _ in pairs], np.int64)
    last = np.asarray([(end or begin).index for begin, end in pairs], np.int64)
    latency_ns = frame.latency_ns[rows]
    columns = {
        "i": np.diff(first, prepend=0).tolist(),
        "e": (last - first).tolist(),
        "t": np.diff(frame.start_ns[rows] // 1_000, prepend=0).tolist(),
        "d": np.where(latency_ns >= 0, latency_ns // 1_000, _ABSENT).tolist(),
        "p": frame.process[rows].tolist(),
        "w": workers[rows].tolist(),
        "o": frame.outcome[rows].tolist(),
        "f": texts.column(frame.f[rows], frame.functions),
        "k": texts.column(frame.key[rows], frame.keys),
        "n": texts.column(frame.node[rows], frame.nodes),
        "a": [texts.value(begin.value) for begin, _ in pairs],
        "r": [texts.value(end and end.value) for _, end in pairs],
        "x": [texts.error(end.error if end else None) for _, end in pairs],
        "g": [texts.value(end and end.ext) for _, end in pairs],
        "s": sample.is_even_sample.astype(np.int64).tolist(),
    }
    processes = {begin.process for begin, _ in pairs}
    names = {
        int(process): key_text(cut(name, NAME_MAX))
        for process in sorted(processes)
        if (name := name_of(process))
    }
    table = {"texts": texts.table, "cut": sorted(texts.cut_positions), "names": names}
    document = json.dumps({**table, **columns}, separators=(",", ":"))
    packed = gzip.compress(document.encode(), compresslevel=6, mtime=0)
    return base64.b64encode(packed).decode()
