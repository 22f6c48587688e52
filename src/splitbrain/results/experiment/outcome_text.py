"""Describes the outcome of an experiment, for its table, its page and the claims page."""

from __future__ import annotations

from splitbrain.results.experiment.record import ArmRecord, ExperimentRecord, Spread
from splitbrain.results.measurements import BYTES, figure_of
from splitbrain.results.text import plural, shorten, without_verdict

_WORDS_MAX = 300
_SIZES = ("bytes", "kB", "MB", "GB", "TB")
_WORST_FIRST = ("invalid", "error", "unknown", "valid")
_TONES = {"holds": "valid", "holds if": "unknown", "refuted": "unknown", "undecided": "unknown"}


def number_text(value: float) -> str:
    """Format a value with about three significant digits.

    >>> number_text(1234.5), number_text(7.128), number_text(3.0)
    ('1,234', '7.13', '3')
    """
    digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2
    text = f"{value:,.{digits}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def amount_text(name: str, value: float) -> str:
    """Format a figure's value. Only sizes get a unit; other units are in the column title.

    >>> amount_text("gauge.stored-bytes", 1_234_567), amount_text("p99-ms", 7.0)
    ('1.23 MB', '7')
    """
    if figure_of(name).unit != BYTES:
        return number_text(value)
    power = min(len(_SIZES) - 1, max(0, len(str(int(abs(value)))) - 1) // 3)
    return f"{number_text(value / 1000**power)} {_SIZES[power]}"


def range_text(name: str, spread: Spread) -> str:
    """Format the range of a figure, or return an empty string if all seeds gave the same value.

    >>> range_text("p99-ms", Spread(2.0, 1.5, 3.0)), range_text("p99-ms", Spread(0.0, 0.0, 0.0))
    ('1.5-3', '')
    >>> range_text("gauge.stored-bytes", Spread(2e6, 900_000, 2.1e6))
    '900 kB-2.1 MB'
    >>> range_text("gauge.stored-bytes", Spread(2e6, 1_900_000, 2.1e6))
    '1.9-2.1 MB'
    """
    if spread.least == spread.most:
        return ""
    least, most = amount_text(name, spread.least), amount_text(name, spread.most)
    number, _, size = least.partition(" ")
    return f"{number if most.endswith(f' {size}') else least}-{most}"


def column_text(name: str) -> str:
    """The title of a column, with the unit of its values.

    >>> column_text("p99-ms"), column_text("failed"), column_text("gauge.stored-bytes")
    ('p99 (ms)', 'failures', 'stored')
    """
    figure = figure_of(name)
    return f"{figure.title} ({figure.unit})" if figure.unit not in ("", BYTES) else figure.title


def ranking_text(record: ExperimentRecord) -> str:
    """Describe the ranking of the arms, and how many seeds agree with it."""
    ranking, title = record.ranking, figure_of(record.measure).title
    if ranking is None:
        return (
            f"The arms cannot be ranked, because {record.measure} was not measured in every arm"
        )
    if len(ranking.order) == 1:
        return f"There is no clear difference in {title} between the arms"
    ranks = ", ".join(" ≈ ".join(arms) for arms in ranking.order)
    seeds = plural(len(ranking.seeds), "seed")
    return (
        f"Ranked by {title}, best first: {ranks} "
        f"(this ranking holds with {len(ranking.agree)} of {seeds})"
    )


def figure_rows(record: ExperimentRecord) -> list[tuple[str, ...]]:
    """A row for each figure, with the median and the range of each arm."""
    return [
        (column_text(name), *(_cell(name, arm.figures.get(name)) for arm in record.arms))
        for name in record.columns
    ]


def _cell(name: str, spread: Spread | None) -> str:
    if spread is None:
        return "-"
    between = range_text(name, spread)
    return amount_text(name, spread.median) + (f" ({between})" if between else "")


def headline(record: ExperimentRecord) -> tuple[str, str, str]:
    """Return the tone, outcome and summary. Problems that invalidate the figures take priority."""
    for status in ("failed", "error", "unknown"):
        for arm in record.arms:
            if arm.status == status:
                tone = "unknown" if status == "unknown" else "invalid"
                return tone, *_worst_run_text(arm)
    if record.interrupted:
        return (
            "unknown",
            "interrupted",
            "The experiment was interrupted before all runs were done.",
        )
    if not record.finished:
        return (
            "unknown",
            "running",
            "The experiment is still running, or was killed.",
        )
    if record.judged is not None:
        judged = record.judged
        words = (
            f"this claim holds only if {judged.words}"
            if judged.outcome == "holds if"
            else judged.words
        )
        sentence = f"{judged.claim} {words[:1].upper()}{words[1:]}."
        return _TONES[judged.outcome], judged.outcome, sentence
    return "valid", "done", f"{record.question} {ranking_text(record)}.".strip()


def _worst_run_text(arm: ArmRecord) -> tuple[str, str]:
    """Return the verdict and the headline of an arm's worst run."""
    if not arm.runs:
        return arm.status, f"{arm.name}: {arm.why}"
    run = min(arm.runs, key=lambda run: _WORST_FIRST.index(run.verdict))
    outcome = arm.status if run.verdict == "valid" else run.verdict
    sentence = without_verdict(run.sentence, run.verdict)
    sentence = shorten("; ".join([sentence, *run.missed]), _WORDS_MAX)
    return outcome, f"{arm.name}, seed {run.seed}: {sentence}"
