"""The lines that checkers add to a verdict."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.checkers.runs import outside_files
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.results.anomalies import leaves
from splitbrain.results.pod_lines import failover_text, pod_texts
from splitbrain.results.text import (
    shorten,
)
from splitbrain.results.verdict_text.lines import (
    HEADLINE_MAX,
    KEY_MAX,
    LINE_MAX,
    STEPS_MAX,
    Line,
    clauses_of,
    labeled,
    name_list,
)


def pod_lines_of(result: Result, events: Sequence[Mapping[str, Any]]) -> list[Line]:
    texts = pod_texts(result)
    leader = failover_text(events) if events else ""  # some callers do not read the events
    return [("leader", leader), *labeled("pods", texts, len(texts))]


def unused_lines(result: Result) -> list[Line]:
    """Name a history file's functions that never succeeded, and its unused fields."""
    lines: list[Line] = []
    if isinstance(functions := result.stats.get("never_succeeded"), list) and functions:
        lines.append(("untested", f"no {' or '.join(map(str, functions))} succeeded"))
    unused = result.stats.get("unused_fields")
    if isinstance(unused, Mapping) and unused:
        names = [f"{shorten(str(name), KEY_MAX)} ({times:,})" for name, times in unused.items()]
        lines.append(
            ("unused", f"{'field' if len(names) == 1 else 'fields'} {name_list(names)}")
        )
        examples = result.stats.get("understood", ())
        lines += labeled("read as", examples, len(examples))
    return lines


_UNDECIDED_OBJECT: Final = re.compile(r'(key ".*?"|[^":]+): ')
"""The start of an entry of ``undecided``.  The reason follows it."""
_INDEPENDENT_HINT: Final = re.compile(r"; ([^;]*--independent\b.*)$")
"""The hint that ``check`` appends to a summary if a file's values look like [key value] pairs."""


def undecided_lines(result: Result) -> list[Line]:
    names = [
        match[1] if (match := _UNDECIDED_OBJECT.match(entry)) else entry
        for _, inner in leaves(result)
        for entry in inner.undecided
    ]
    return [("undecided", name_list(names))]


def hints_of(result: Result) -> list[str]:
    """Return what the runner appended to the summary of the checker that decided the verdict."""
    if match := _INDEPENDENT_HINT.search(result.summary[-LINE_MAX:]):
        return [match[1]]
    for part in result.checkers.values():
        if part.verdict == result.verdict and result.summary.startswith(part.summary):
            addition = result.summary.removeprefix(part.summary)
            if addition.startswith(("; ", ". ")):
                return clauses_of(addition[2:])
    return []


def service_lines(result: Result) -> list[Line]:
    """List the faults that reached each service of a stack."""
    stats = result.checkers["earned"].stats if "earned" in result.checkers else {}
    services = stats.get("services", {}) if stats.get("faults") else {}
    protected = stats.get("protected_services", ())
    missed = [name for name, faults in services.items() if not faults and name not in protected]
    texts = [
        f"{name}: {', '.join(faults) or 'protected'}"
        for name, faults in services.items()
        if name not in missed
    ]
    skipped = f"no fault reached {name_list(missed)}; run longer, or use the option targets"
    return [
        *labeled("services", texts, len(texts)),
        *labeled("skipped", [skipped] if missed else []),
    ]


def played_lines(result: Result) -> list[Line]:
    """List the sequences that counted, and the others with their reasons."""
    stats = result.checkers["earned"].stats if "earned" in result.checkers else {}
    counts = stats.get("sequences", {})
    played = ", ".join(f"{name} ({n} times)" if n > 1 else name for name, n in counts.items())
    omitted = " or ".join(stats.get("sequences_omitted", ()))
    names_by_problem: dict[str, list[str]] = {}
    for name, problem in stats.get("incomplete_sequences", {}).items():
        if not result.summary.startswith(f"the {name} sequence "):
            names_by_problem.setdefault(problem, []).append(name)
    problems = [f"{', '.join(names)}: {why}" for why, names in names_by_problem.items()]
    problems += [f"the sequences sent no {f} operation" for f in stats.get("never_sent", ())]
    wrap = partial(textwrap.wrap, width=HEADLINE_MAX, break_on_hyphens=False)
    return [
        *labeled("played", wrap(played)),
        *labeled("skipped", wrap(omitted and f"the steps that need {omitted}")),
        *labeled("incomplete", (line for text in problems for line in wrap(text)), STEPS_MAX),
    ]


def outside_lines(result: Result) -> list[Line]:
    earned = result.checkers.get("earned")
    names = earned.stats.get("written_outside") if earned else None
    is_named = result.verdict == UNKNOWN and outside_files.MISSED_DATA in result.summary
    return [("note", outside_files.written_text(names))] if names and not is_named else []
