"""Formats a comparison as summary sentences, and as tables for the terminal.

The summary gives the verdicts, and then the figures that differ significantly, largest difference
first. A run often has too few faults of one kind to rule out chance. If all values of one run are
far from those of the other, the difference is still reported, with a note that it may be due to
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
    "A difference is clear if it is statistically significant (p < 0.05, corrected for "
    "multiple comparisons). The machine may still have been busier during one run. To rule "
    "that out, use splitbrain experiment, which repeats both runs with several seeds."
)
"""A footnote that explains what a "clear" difference is."""
_KINDS_MAX: Final = 4
_PERHAPS_MAX: Final = 2
"""How many kinds of faults the summary mentions. The tables list all of them."""
_MAIN_FIGURES: Final = ("outage-s", "p99-ms", "throughput")
_WORK_SETTINGS: Final = ("workload", "rate (Hz)", "concurrency", "substrate", "topology")
"""Settings that change the load, which makes the figures of two runs hard to compare."""


def summary_of(comparison: Comparison, *, same_run: bool = False) -> tuple[str, ...]:
    """Return the sentences of the summary, most important first."""
    if same_run:
        return ("Both paths refer to the same run.",)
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
    return f"The first run {phrases[1]}, and the second {phrases[0]}."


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
    """Warn about differences that make the figures hard to compare."""
    differences = [setting for setting in comparison.settings if setting.name in _WORK_SETTINGS]
    if differences:
        differences_text = and_list([
            f"{setting.name} ({setting.first or 'default'} vs. {setting.second or 'default'})"
            for setting in differences
        ])  # fmt: skip
        yield (
            "Rates and latencies are not directly comparable, because the runs differ in "
            f"{differences_text}."
        )
    if confounder_of(comparison.first, comparison.second) == "two seeds":
        yield (
            "The runs use different seeds, so their simulated networks differ. Use the same "
            "seed to compare performance."
        )


def _figures(comparison: Comparison) -> Iterable[str]:
    clear_sentences = _sentences(comparison, "clearly")
    if clear_sentences:
        yield from clear_sentences[:_KINDS_MAX]
    elif any(
        difference.chance is not None
        for kind in comparison.faults
        for difference in kind.figures
    ):
        yield "There is no clear difference in throughput, latency or outages."
    yield from _sentences(comparison, "perhaps")[:_PERHAPS_MAX]


def _sentences(comparison: Comparison, differs: str) -> list[str]:
    """Return a sentence for each kind of fault with such differences, largest first."""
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
        sentence = f"Without faults, {changes}"
    else:
        sentence = f"{kind.kind[:1].upper()}{kind.kind[1:]}: {changes}"
        equal_count_text = f"{plural(kind.first, 'fault')} in each run"
        counts_text = f"{kind.first} vs. {plural(kind.second, 'fault')}"
        notes.insert(0, equal_count_text if kind.first == kind.second else counts_text)
    return f"{sentence} ({'; '.join(notes)})." if notes else f"{sentence}."


def _other_cause(comparison: Comparison, kind: FaultKind) -> str:
    """Name what could have caused a difference, other than the settings."""
    confounder = confounder_of(comparison.first, comparison.second)
    if confounder == "two seeds":
        return "possibly due to the seed"
    if confounder == "two machines" and kind.kind == QUIET:
        return "possibly due to machine load"
    return "possibly due to chance"


def _change(difference: FigureDifference) -> str:
    assert difference.first is not None
    assert difference.second is not None
    first_text, second_text = (
        amount_text(difference.figure, side.median)
        for side in (difference.first, difference.second)
    )
    return f"from {first_text} to {second_text}"


def _factor(difference: FigureDifference) -> float:
    """Return the ratio of the larger median to the smaller one."""
    if difference.first is None or difference.second is None:
        return 0.0
    low, high = sorted((difference.first.median, difference.second.median))
    return high / low if low else math.inf if high else 1.0


def amount_text(figure: str, value: float) -> str:
    """Format a value with its unit.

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
"""The figures that fit in a terminal. The page also shows the others, and their ranges."""


def lines_of(comparison: Comparison) -> list[str]:
    """The lines above the tables."""
    lines = [*comparison.summary, ""]
    for name, run in zip(_NAMES, (comparison.first, comparison.second), strict=True):
        lines.append(f"{name:6}  {run.run}")
        lines += [f"        {line}" for line in (run.sentence, *run.details)]
        lines += [f"        note: {note}" for note in run.notes]
    return [visible(line) for line in lines]


def tables_of(comparison: Comparison) -> list[list[Row]]:
    """Return the tables of settings, anomalies and figures, omitting empty ones."""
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
    """Return a line for each run that lists the faults that the other run did not have."""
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
    """Return a row for each kind of anomaly that differs."""
    return [
        (
            visible(kind_text(anomaly.kind)),
            _anomaly_cell(anomaly.first, anomaly.only_first),
            _anomaly_cell(anomaly.second, anomaly.only_second),
        )
        for anomaly in comparison.anomalies
    ]


def _anomaly_cell(number: int, keys: Sequence[str]) -> str:
    """Format the number of anomalies, and the keys that are affected only in this run."""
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
