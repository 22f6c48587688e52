"""Whether the call that a fault has struck took effect, and the evidence for that."""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class CallEffect(StrEnum):
    """The values are stored. ``campaigns.sweep.attempts.effects`` chooses one."""

    SUCCEEDED = "succeeded"
    COMMITTED = "committed"
    NOT_EXECUTED = "not-executed"
    FAILED = "failed"
    UNCHANGED = "unchanged"
    ROLLED_BACK = "rolled-back"
    NO_RESULT = "no-result"
    UNCLEAR_RESULT = "unclear-result"
    UNCLEAR_COMMIT = "unclear-commit"
    UNPARSED = "unparsed"
    UNCLEAR_DISK = "unclear-disk"


_TEXTS: Final[dict[str, tuple[str, str]]] = {
    CallEffect.SUCCEEDED: ("yes", "{callee} reported success{status}"),
    CallEffect.COMMITTED: (
        "yes",
        "{callee} executed it{status}, and committed its transaction",
    ),
    CallEffect.NOT_EXECUTED: ("no", "{callee} never executed it"),
    CallEffect.FAILED: ("no", "{callee} reported an error{status}"),
    CallEffect.UNCHANGED: ("no", "it completed{status}, but changed no data"),
    CallEffect.ROLLED_BACK: (
        "rolled back",
        "{callee} executed it{status}, but its transaction was never committed",
    ),
    CallEffect.NO_RESULT: ("unknown", "{callee} may have executed it, but no result was seen"),
    CallEffect.UNCLEAR_RESULT: ("unknown", "its result{status} does not show whether it wrote"),
    CallEffect.UNCLEAR_COMMIT: (
        "unknown",
        "{callee} executed it{status}, but its transaction may have discarded it",
    ),
    CallEffect.UNPARSED: ("unknown", "the reply was encrypted or could not be parsed"),
    CallEffect.UNCLEAR_DISK: ("unknown", "it completed, but the disk may not have kept it"),
}


def effect_text(effect: str, callee: str, status: str) -> tuple[str, str] | None:
    """Return the answer and its evidence. The attempts of older versions have none.

    >>> effect_text("succeeded", "bank", "200")
    ('yes', 'bank reported success (200)')
    """
    if effect not in _TEXTS:
        return None
    answer, evidence = _TEXTS[effect]
    return answer, evidence.format(callee=callee, status=f" ({status})" if status else "")
