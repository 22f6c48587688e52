"""A comparison as text: a summary in sentences, and tables for the terminal.

The summary has the verdicts first, then the figures that differ by more than chance, the largest
difference first.  A run often has too few faults of a kind to exclude chance.  If all values of one run
are far from those of the other, the difference is still reported, with the remark that it may be
chance.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final

from splitbrain.results.compare.fault_effects import FIGURES, QUIET
from splitbrain.results.compare.figures import confounder_of
from splitbrain.results.compare.record import Comparison, FaultKind, FigureDifference
from splitbrain.results.experiment.outcome_text import number_text
from splitbrain.results.text import and_list, count, kind_text, plural, shorten, span, visible

RULE: Final = (
    "Differences are called clear if chance alone would bring even one in less than 1 of 20 "
    "comparisons. The machine may also have been busier during one of the runs: an experiment repeats "
    "both with several seeds."
)
"""An explanation of *clear*, for the end of a text."""
_KINDS_MAX: Final = 4
_PERHAPS_MAX: Final = 2
"""How many kinds of faults are mentioned; the tables have all."""
_MAIN_FIGURES: Final = ("outage-s", "p99-ms", "throughput")
_WORK_SETTINGS: Final = ("workload", "rate (Hz)", "concurrency", "substrate", "topology")
"""If one of these settings differs, the clients' work does, too, and figures are hard to compare."""


def summary_of(comparison: Comparison, *, same_run: bool = False) -> tuple[str, ...]:
    """The sentences, the most important first."""
    if same_run:
        return ("Both are the same run.",)
    return (
        _verdicts(comparison),
        *_anomalies(comparison),
        *_work(comparison),
        *_figures(comparison),
    )


def _verdicts(comparison: Comparison) -> str:
    first, second = comparison.first.verdict, comparison.second.verdict
    if first == second:
        return f"Both runs are {first}." if first else "Neither run has a verdict."
    phrases = [f"is {verdict}" if verdict else "has no verdict" for verdict in (second, first)]
    return f"The second run {phrases[0]}, the first {phrases[1]}."


def _anomalies(comparison: Comparison) -> Iterable[str]:
    for index, name in enumerate(("first", "second")):
        unshared = [
            f"{kind_text(anomaly.kind)} ({count((anomaly.first, anomaly.second)[index])})"
            for anomaly in comparison.anomalies
            if not (anomaly.second, anomaly.first)[index]
        ]
        if unshared:
            yield f"Only the {name} run has these anomalies: {and_list(unshared)}."


def _work(comparison: Comparison) -> Iterable[str]:
    """Differences that make figures hard to compare."""
    differences = [setting for setting in comparison.settings if setting.name in _WORK_SETTINGS]
    if differences:
        differences_text = and_list([
            f"{setting.name} {setting.first or 'by default'} and {setting.second or 'by default'}"
            for setting in differences
        ])  # fmt: skip
        yield f"Rates and latencies are not of the same work: {differences_text}."
    if confounder_of(comparison.first, comparison.second) == "two seeds":
        yield "The seeds differ, and with them the simulated network: compare runs of one seed."


def _figures(comparison: Comparison) -> Iterable[str]:
    clear_sentences = _sentences(comparison, "clearly")
    if clear_sentences:
        yield from clear_sentences[:_KINDS_MAX]
    elif any(
        difference.chance is not None
        for kind in comparison.faults
        for difference in kind.figures
    ):
        yield "No rate, latency or outage differs clearly."
    yield from _sentences(comparison, "perhaps")[:_PERHAPS_MAX]


def _sentences(comparison: Comparison, differs: str) -> list[str]:
    """A sentence for each kind of fault with figures that differ so, the largest difference first."""
    sentences = []
    for kind in comparison.faults:
        figures = [difference for difference in kind.figures if difference.differs == differs]
        main = [difference for difference in figures if difference.figure in _MAIN_FIGURES]
        if figures := main or (figures if differs == "clearly" else []):
            sentences.append(
                (-max(map(_factor, figures)), _sentence(comparison, kind, figures, differs))
            )
    return [sentence for _, sentence in sorted(sentences)]


def _sentence(
    comparison: Comparison, kind: FaultKind, figures: Sequence[FigureDifference], differs: str
) -> str:
    changes = and_list([
        f"{FIGURES[difference.figure].title} {'' if index else 'went '}{_change(difference)}"
        for index, difference in enumerate(figures)
    ])  # fmt: skip
    notes = [_other_cause(comparison, kind)] if differs == "perhaps" else []
    if kind.kind == QUIET:
        sentence = f"Without faults {changes}"
    else:
        sentence = f"{kind.kind[:1].upper()}{kind.kind[1:]}: {changes}"
        equal_count_text = f"{plural(kind.first, 'fault')} each"
        counts_text = f"{kind.first} and {plural(kind.second, 'fault')}"
        notes.insert(0, equal_count_text if kind.first == kind.second else counts_text)
    return f"{sentence} ({'; '.join(notes)})." if notes else f"{sentence}."


def _other_cause(comparison: Comparison, kind: FaultKind) -> str:
    """What may have caused a difference instead of the settings."""
    confounder = confounder_of(comparison.first, comparison.second)
    if confounder == "two seeds":
        return "may come from the seed"
    if confounder == "two machines" and kind.kind == QUIET:
        return "may come from the machine"
    return "may be chance"


def _change(difference: FigureDifference) -> str:
    assert difference.first is not None
    assert difference.second is not None
    first_text, second_text = (
        amount_text(difference.figure, side.median)
        for side in (difference.first, difference.second)
    )
    return f"from {first_text} to {second_text}"


def _factor(difference: FigureDifference) -> float:
    """By how much the medians differ, the larger over the smaller."""
    if difference.first is None or difference.second is None:
        return 0.0
    low, high = sorted((difference.first.median, difference.second.median))
    return high / low if low else math.inf if high else 1.0


def amount_text(figure: str, value: float) -> str:
    """A value with its unit.

    >>> amount_text("p99-ms", 1234.5), amount_text("outage-s", 0.4), amount_text("throughput", 98.76)
    ('1.23 s', '400 ms', '98.8/s')
    """
    unit = FIGURES[figure].unit
    if unit == "/s":
        return f"{number_text(value)}/s"
    return span(value * {"ms": 1e6, "s": 1e9}[unit])


# --- the terminal ---------------------------------------------------------------------------------


Row = Sequence[str]
_NAMES: Final = ("first", "second")
_CELL_MAX: Final = 60
_KEYS_MAX: Final = 8
_COLUMNS: Final = ("outage-s", "p99-ms", "throughput")
"""The figures that fit into a terminal; the page has the others, and the range of values."""


def lines_of(comparison: Comparison) -> list[str]:
    """The lines above the tables."""
    lines = [*comparison.summary, ""]
    for name, run in zip(_NAMES, (comparison.first, comparison.second), strict=True):
        lines += [f"{name:6}  {run.run}", f"        {run.sentence}"]
        lines += [f"        note: {note}" for note in run.notes]
    return [visible(line) for line in lines]


def tables_of(comparison: Comparison) -> list[list[Row]]:
    """Settings, anomalies and figures; empty tables are left out."""
    tables = [
        [("setting", *_NAMES), *_setting_rows(comparison)],
        [("anomalies", *_NAMES), *anomaly_rows(comparison)],
        [
            ("", "faults", *(FIGURES[name].title for name in _COLUMNS)),
            *_figure_rows(comparison),
        ],
    ]
    return [table for table in tables if table[1:]]


def unshared_fault_lines(comparison: Comparison) -> list[str]:
    """For each run a line with the faults that only this run had."""
    lines = []
    for index, name in enumerate(_NAMES):
        unshared = [
            f"{visible(kind.kind)} ({number})"
            for kind in comparison.faults
            if kind.kind != QUIET
            and (number := (kind.first, kind.second)[index])
            and not (kind.second, kind.first)[index]
        ]
        if unshared:
            lines.append(f"only in the {name} run: {', '.join(unshared)}")
    return lines


def _setting_rows(comparison: Comparison) -> list[Row]:
    return [
        (visible(setting.name), *(shorten(visible(text), _CELL_MAX) for text in sides))
        for setting in comparison.settings
        for sides in [[text or "default" for text in (setting.first, setting.second)]]
    ]


def anomaly_rows(comparison: Comparison) -> list[Row]:
    """A row for each kind of anomalies that differs."""
    return [
        (
            visible(kind_text(anomaly.kind)),
            _anomaly_cell(anomaly.first, anomaly.only_first),
            _anomaly_cell(anomaly.second, anomaly.only_second),
        )
        for anomaly in comparison.anomalies
    ]


def _anomaly_cell(number: int, keys: Sequence[str]) -> str:
    """The number of anomalies, and the keys that only this run has."""
    more_keys = ["others"] if keys[_KEYS_MAX:] else []
    keys_text = and_list([*(shorten(key, _CELL_MAX) for key in keys[:_KEYS_MAX]), *more_keys])
    noun = "key" if len(keys) == 1 else "keys"
    return f"{number} ({noun} {keys_text})" if keys_text else str(number) if number else "none"


def _figure_rows(comparison: Comparison) -> list[Row]:
    """A row with both medians for each kind of fault that both runs had."""
    rows: list[Row] = []
    for kind in comparison.faults:
        if kind.first and kind.second:
            figures = {difference.figure: difference for difference in kind.figures}
            number = "" if kind.kind == QUIET else f"{kind.first}, {kind.second}"
            cells = (_cell(figures.get(name)) for name in _COLUMNS)
            rows.append((visible(kind.kind), number, *cells))
    return rows


def _cell(difference: FigureDifference | None) -> str:
    if difference is None:
        return "-"
    sides = (difference.first, difference.second)
    first, second = (
        "-" if side is None else amount_text(difference.figure, side.median) for side in sides
    )
    return f"{first} \u2192 {second}{' *' if difference.differs == 'clearly' else ''}"
