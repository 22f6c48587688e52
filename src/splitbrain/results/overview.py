"""A run at a glance: its verdict in a sentence, and its figures, kept in ``result.json``.

Both are computed from the whole history.  A list of many runs has no time to read all histories, so
both are stored with the verdict whenever a run is checked.
"""

from __future__ import annotations

from contextlib import suppress

from splitbrain.checkers.verdict import Result
from splitbrain.results.run_result import StoredResult, with_fields
from splitbrain.results.runs import StoredRun
from splitbrain.results.verdict_text import verdict_sentence


def with_overview(result: Result, run: StoredRun) -> StoredResult:
    """``result`` with the sentence and the figures of the run, as it is stored."""
    from splitbrain.results.experiment.measurements import figures_of, measure  # loads numpy

    figures: dict[str, float] = {}
    # Malformed events of a plug-in must not cost the verdict.
    with suppress(Exception):
        figures = figures_of(measure(run.history, run.events))
    sentence = verdict_sentence(result, run.history, run.spec, run.faults)
    return with_fields(result, sentence=sentence, server=run.server, figures=figures)
