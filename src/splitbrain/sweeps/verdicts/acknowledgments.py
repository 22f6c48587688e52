"""The lines of a verdict about actions that have ignored the failure of a request."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from splitbrain.results.sweeps import Lead
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.remarks import Remark


def ignored_error_remarks(
    attempts: Sequence[Finished], leads: Sequence[Lead] = ()
) -> Iterator[Remark]:
    """Describe one of these attempts that has such an action, preferably that of a lead."""
    ignoring = {attempt.directory: attempt for attempt in attempts if attempt.ignored_error}
    examples = [
        (f"lead {number}", ignoring[lead.run])
        for number, lead in enumerate(leads, 1)
        if lead.run in ignoring
    ]
    examples += [(f"attempt {attempt.record.number}", attempt) for attempt in ignoring.values()]
    if not examples:
        return
    name, attempt = examples[0]
    yield Remark(
        Label.WARNING,
        f"in {name}, an action counted as acknowledged although its last request got "
        f"{attempt.ignored_error}",
    )
    yield Remark(
        Label.NEXT,
        "make the action raise an exception or exit with an error if its request fails",
    )
