"""How verdicts and reports describe a fault.

Each fault declares its own ``FaultWording``. A stored run must be described without its faults'
code, so ``make reference`` copies the wordings of the bundled faults to ``fault_wordings.jsonl``,
and the history records the wording of a plugin's fault.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib import resources
from typing import Final

import msgspec

BUNDLED_FILE: Final = "fault_wordings.jsonl"

WORDING: Final = "wording"
"""The field of a start operation's value that has the wording of a plugin's fault."""


class FaultWording(msgspec.Struct, frozen=True, omit_defaults=True):
    """How verdicts and reports describe a fault.

    A sentence is in the past tense, such as ``"{nodes} {was} killed"``. It can contain the name of
    any parameter of the fault in braces, and the following fields.

    - ``{nodes}``: the affected nodes, such as "n1 and n2".
    - ``{was}``: "was" or "were", to agree with ``{nodes}``.
    - ``{node}``: the affected node, if there is exactly one.
    - ``{route}``: the affected messages, such as "to and from n1" or "between nodes".

    Attributes:
        noun: what one injection is called when faults are counted, such as ``power loss``.
        sentence: the sentence, or a tuple of them. The first whose fields all have values is used.
        plural: the plural of ``noun``, if it is not formed by appending an "s".
    """

    noun: str
    sentence: str | tuple[str, ...]
    plural: str = ""

    @property
    def sentences(self) -> tuple[str, ...]:
        return (self.sentence,) if isinstance(self.sentence, str) else self.sentence


@cache
def bundled_wordings() -> Mapping[str, FaultWording]:
    """Return the wordings of the bundled faults and groups of faults, by name."""
    content = resources.files("splitbrain.contracts").joinpath(BUNDLED_FILE).read_bytes()
    return dict(msgspec.json.Decoder(tuple[str, FaultWording]).decode_lines(content))
