"""Writes the selftest table of docs/hunting.md: ``python scripts/make_selftest.py DIRECTORY``."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from pathlib import Path

from splitbrain.campaigns.hunt.records import Records
from splitbrain.campaigns.hunt.selftest import trial_of
from splitbrain.contracts.settings import duration_text
from splitbrain.results.hunts import Trial
from splitbrain.results.text import plural

PAGE = Path(__file__).parents[1] / "docs" / "hunting.md"
_BEGIN, _END = "<!-- made by scripts/make_selftest.py -->\n", "<!-- end -->\n"


def table(trials: Iterable[Trial]) -> str:
    """The trials of a campaign, those found first at the top; sizes only if any was shrunk."""
    rows = [("bug", "processor time", "found as", "shrunk to"), ("---",) * 4]
    for trial in sorted(trials, key=lambda trial: (trial.finding is None, trial.processor_s)):
        cause, size = "not found", ""
        if trial.finding is not None:
            cause = str(trial.finding.cause)
            small = trial.finding.small
            if small is not None:
                size = ", ".join(
                    (
                        plural(small.faults, "fault"),
                        plural(small.nodes, "node"),
                        plural(small.operations, "operation"),
                    )
                )
        rows.append((f"`{trial.bug}`", duration_text(trial.processor_s), cause, size))
    columns = 4 if any(size for *_, size in rows[2:]) else 3
    return "".join(f"| {' | '.join(row[:columns])} |\n" for row in rows)


def main(directory: Path) -> None:
    hunts = sorted(path.parent for path in directory.glob("*/hunt.json"))
    trials = [trial_of(hunt.name, Records(hunt).read(), 0) for hunt in hunts]
    page = PAGE.read_text()
    page = re.sub(
        f"{_BEGIN}.*{_END}", f"{_BEGIN}\n{table(trials)}{_END}", page, flags=re.DOTALL
    )
    PAGE.write_text(page)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
