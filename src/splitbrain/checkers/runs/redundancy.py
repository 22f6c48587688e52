"""The evidence that a cluster has not regained its redundancy.

A replica that never catches up goes unnoticed while the others form a quorum. At the end of a run,
``harness.observers.redundancy`` therefore pauses a minority, and tries to write through the rest.
"""

from __future__ import annotations

from typing import Final

import msgspec

from splitbrain.checkers.bands import end_marker
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.statement import Statement
from splitbrain.history.history import History

REDUNDANCY: Final = "redundancy"
"""The key of the ``RedundancyRecord`` in the end marker."""
LOST_REDUNDANCY: Final = "lost-redundancy"
"""The reason of the verdict."""


class RedundancyRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of the experiment. It has passed unless ``needed`` or ``why_not`` is set.

    Attributes:
        is_required: whether the result affects the verdict.
        needed: the minority without which no write succeeded.
        waited_s, error: how long the clients tried, and their last error.
        dispensable: the nodes that could be paused in place of one of ``needed``.
        why_not: why the experiment showed nothing.
    """

    is_required: bool = False
    needed: tuple[str, ...] = ()
    waited_s: float = 0.0
    error: str = ""
    dispensable: tuple[str, ...] = ()
    why_not: str = ""

    @classmethod
    def of(cls, history: History) -> RedundancyRecord | None:
        fields = end_marker(history).get(REDUNDANCY)
        return None if fields is None else msgspec.convert(fields, cls)

    @property
    def stall_text(self) -> str:
        verb = "were" if self.needed[1:] else "was"
        paused = f"{name_list(self.needed)} {verb} paused"
        return f"no write succeeded for {self.waited_s:g} s while {paused}"

    @property
    def evidence(self) -> tuple[str, ...]:
        lines = [f"{self.stall_text} (last error: {self.error})"]
        if self.dispensable:
            lines.append(
                f"writes succeeded while {' or '.join(self.dispensable)} was paused instead"
            )
        return tuple(lines)

    def statement(self, *, has_faults: bool) -> Statement:
        """Describe a failure. Only a fresh cluster could show whether it is by design."""
        nodes = name_list(self.needed)
        suspects = " or ".join(self.dispensable) or "another node"
        period = " after its faults were healed" if has_faults else ""
        return Statement(
            headline=f"the cluster could not work without {nodes}{period}",
            details=self.evidence,
            advice=f"check whether {suspects} stays behind; if the system needs {nodes} by "
            "design, add that to --option essential-nodes",
        )
