"""The kinds of anomaly in an invalid verdict, with their counts, keys and write outcomes."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

from splitbrain.checkers.kind_descriptions import title_of
from splitbrain.checkers.result_text import NAMES_MAX, name_list
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.results.anomaly_kinds import (
    AnomalyKind,
    unclassified_count,
    write_outcome_of,
)
from splitbrain.results.text import (
    and_list,
    count,
    plural,
    shorten,
    value_text,
)
from splitbrain.results.verdict_layout import Entry, Form, Label
from splitbrain.results.verdict_text.lines import (
    HEADLINE_MAX,
    KEY_MAX,
    MORE,
    labeled,
    only_in,
    short_key,
)

KINDS_MAX: Final = 12
"""The maximum number of lines for the kinds of anomaly.  The last one names all remaining kinds."""
_BRIEF_KINDS_WIDTH: Final = 60
"""The brief form names kinds while they fit into this many characters, and counts the others."""
_COUNTABLE: Final = re.compile(
    r"([\w-]+ ){1,2}(write|read|update|element|cycle|transaction|violation|balance|commit)(?=$| \()"
)
"""The beginning of a title whose plural ends in s."""


def _keys_of(anomalies: Iterable[Anomaly]) -> dict[str, Any]:
    return {value_text(a.key): a.key for a in anomalies if a.key is not None}


def _lists_all(result: Result, anomalies: Sequence[Anomaly]) -> bool:
    return not unclassified_count(result) and not any(each.omitted for each in anomalies)


_WRITE_TEXTS: Final = {
    "acknowledged": ("the write was acknowledged", "the writes were acknowledged"),
    "failed": ("the write failed", "the writes failed"),
    "unknown": (
        "the outcome of the write is unknown",
        "the outcomes of the writes are unknown",
    ),
}
"""How to state each outcome for one write, and for several."""
_MIXED_WRITE_TEXTS: Final = {
    "acknowledged": "were acknowledged",
    "failed": "failed",
    "unknown": "have an unknown outcome",
}


def write_lines(anomaly: Anomaly) -> list[Entry]:
    """State the outcome of the write in question, unless the evidence already does."""
    outcome = write_outcome_of(anomaly)
    if outcome not in _WRITE_TEXTS:
        return []
    is_stated = any(step.stated_outcome == outcome for step in anomaly.steps)
    return [] if is_stated else [Entry(Label.DETAIL, _WRITE_TEXTS[outcome][0])]


def found_lines(result: Result, kinds: Sequence[AnomalyKind]) -> list[Entry]:
    """Count the anomalies.  The brief form has one line, and the full form one more for each kind."""
    unclassified = unclassified_count(result)
    found = sum(kind.count for kind in kinds) + unclassified
    keys = _keys_text(result, kinds, found)
    total = plural(found, "anomaly", "anomalies") + keys
    texts = [total, *_kind_texts(kinds, unclassified)]
    full = only_in(Form.FULL, labeled(Label.FOUND, texts, len(texts)))
    by_title = Counter[str]()
    for kind in kinds:  # two kinds can have the same title
        by_title[kind.title] += kind.count
    names = [_counted_title(title, number) for title, number in by_title.items()]
    if len(names) == 1 and not unclassified:
        return [Entry(Label.FOUND, names[0] + keys, Form.BRIEF), *full]
    while len(names) > 1 and len(", ".join(names)) > _BRIEF_KINDS_WIDTH:
        names.pop()
    if rest := list(by_title.values())[len(names) :]:
        names.append(plural(sum(rest), "other"))
        full.append(MORE)
    if unclassified:
        names.append(f"{count(unclassified)} unclassified")
    return [Entry(Label.FOUND, f"{total}: {and_list(names)}", Form.BRIEF), *full]


def _keys_text(result: Result, kinds: Sequence[AnomalyKind], found: int) -> str:
    anomalies = [anomaly for kind in kinds for _, anomaly in kind.examples]
    keys = _keys_of(anomalies)
    if not 1 < len(keys) <= found:
        return ""
    has_all_keys = all(anomaly.key is not None for anomaly in anomalies)
    is_complete = has_all_keys and _lists_all(result, anomalies)
    return f" on {'' if is_complete else 'at least '}{plural(len(keys), 'key')}"


def _counted_title(title: str, number: int) -> str:
    """Return a text such as ``2 stale reads``, or ``2 cases of "nodes did not converge"``."""
    title = shorten(title, HEADLINE_MAX)
    if match := _COUNTABLE.match(title):
        return plural(number, match[0]) + title[match.end() :]
    return f'{plural(number, "case")} of "{title}"'


def _kind_texts(kinds: Sequence[AnomalyKind], unclassified: int) -> list[str]:
    """List each kind with its count, the outcomes of its writes, and its other names."""
    listed = kinds if len(kinds) <= KINDS_MAX else kinds[: KINDS_MAX - 1]
    texts = [_kind_text(kind) for kind in listed]
    if rest := kinds[len(listed) :]:
        names = ", ".join(
            f"{shorten(kind.title, KEY_MAX)}: {count(kind.count)}" for kind in rest
        )
        texts.append(f"{plural(len(rest), 'more kind')} ({names})")
    if unclassified:
        texts.append(
            f"{count(unclassified)} more, which a checker counted but did not classify"
        )
    return texts


def _kind_text(kind: AnomalyKind) -> str:
    clauses = [f"{shorten(kind.title, HEADLINE_MAX)}: {count(kind.count)}"]
    if len(kind.writes) == 1:
        clauses.append(_WRITE_TEXTS[kind.writes[0]][kind.count > 1])
    elif kind.writes:
        first, *others = (_MIXED_WRITE_TEXTS[outcome] for outcome in kind.writes)
        clauses.append(and_list([f"some writes {first}", *(f"some {text}" for text in others)]))
    if names := [f"{title_of(name)}: {count(kind.count_of(name))}" for name in kind.names[1:]]:
        clauses.append(f"also reported as {name_list(names)}")
    return "; ".join(clauses)


def other_keys_lines(result: Result, anomalies: Sequence[Anomaly]) -> list[Entry]:
    names = [short_key(key) for key in _keys_of(anomalies).values()][1:]
    if anomalies[0].key is None or not names:
        return []
    has_more = not _lists_all(result, anomalies) and len(names) > NAMES_MAX
    noun = anomalies[0].key_noun
    if len(names) > 1:
        noun += "s"
    return [
        Entry(Label.FOUND, f"further anomalies on {noun} {name_list(names, has_more=has_more)}")
    ]
