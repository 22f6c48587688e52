"""The elements of a JUnit XML file, which drills and sweeps write for CI servers.

Characters that XML does not allow (control characters and unpaired surrogates) are replaced with
visible symbols.
"""

from __future__ import annotations

import xml.etree.ElementTree as ET
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from splitbrain.masking import mask
from splitbrain.results.text import join_lines, shorten, visible

_COUNTS = {"failure": "failures", "error": "errors", "skipped": "skipped"}
_MESSAGE_LENGTH = 1_000
"""The maximum length of the ``message`` attribute. The element's body has the full text."""


def document(root: ET.Element) -> bytes:
    for element in root.iter():
        element.text, element.attrib = mask((element.text, element.attrib))
    ET.indent(root)
    text: bytes = ET.tostring(root, encoding="utf-8", xml_declaration=True)
    return text + b"\n"


def result_element(
    outcome: str, message: str, kind: str = "", details: Sequence[str] = ()
) -> ET.Element:
    """Return a ``failure``, ``error`` or ``skipped`` element."""
    line = shorten(visible(join_lines(mask(message))), _MESSAGE_LENGTH)
    if outcome == "skipped":
        return ET.Element(outcome, {"message": f"{visible(kind)}: {line}" if kind else line})
    element = ET.Element(outcome, {"message": line, "type": visible(kind)})
    element.text = visible("\n".join([message, *details]))
    return element


def properties(facts: Mapping[str, str]) -> ET.Element:
    element = ET.Element("properties")
    for name, value in facts.items():
        ET.SubElement(element, "property", {"name": name, "value": visible(value)})
    return element


def outcome_counts(outcomes: Iterable[str]) -> Counter[str]:
    """Count test cases by the names of their result elements. A case that passed has none."""
    counts: Counter[str] = Counter()
    for outcome in outcomes:
        counts["tests"] += 1
        if outcome:
            counts[_COUNTS[outcome]] += 1
    return counts


def count_attributes(counts: Counter[str], seconds: float) -> dict[str, str]:
    names = ("tests", "failures", "errors", "skipped")
    return {**{name: str(counts[name]) for name in names}, "time": f"{seconds:.3f}"}
