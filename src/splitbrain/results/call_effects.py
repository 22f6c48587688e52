"""Whether the call that a fault has struck took effect, and the evidence for that."""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class CallEffect(StrEnum):
    """The values are stored. ``sweeps.attempts.effects`` chooses one."""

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


_YES: Final = "took effect"
_NO: Final = "did not take effect"
_UNKNOWN: Final = "may or may not have taken effect"
_TEXTS: Final[dict[str, tuple[str, str]]] = {
    CallEffect.SUCCEEDED: (_YES, "{callee} reported success{status}"),
    CallEffect.COMMITTED: (
        _YES,
        "{callee} executed it{status}, and committed its transaction",
    ),
    CallEffect.NOT_EXECUTED: (_NO, "it was never executed"),
    CallEffect.FAILED: (_NO, "{callee} reported an error{status}"),
    CallEffect.UNCHANGED: (_NO, "it completed{status}, but changed no data"),
    CallEffect.ROLLED_BACK: (
        "was rolled back",
        "{callee} executed it{status}, but its transaction was never committed",
    ),
    CallEffect.NO_RESULT: (_UNKNOWN, "{callee} may have executed it, but no result was seen"),
    CallEffect.UNCLEAR_RESULT: (_UNKNOWN, "its result{status} does not show whether it wrote"),
    CallEffect.UNCLEAR_COMMIT: (
        _UNKNOWN,
        "{callee} executed it{status}, but its transaction may have discarded it",
    ),
    CallEffect.UNPARSED: (_UNKNOWN, "the reply was encrypted or could not be parsed"),
    CallEffect.UNCLEAR_DISK: (
        _UNKNOWN,
        "it completed{status}, but the fault may have destroyed its data",
    ),
}


def effect_text(effect: str, callee: str, status: str) -> tuple[str, str] | None:
    """Return what follows "This call", and the evidence. Older attempts have no effects.

    >>> effect_text("succeeded", "bank", "200")
    ('took effect', 'bank reported success (200)')
    """
    if effect not in _TEXTS:
        return None
    answer, evidence = _TEXTS[effect]
    return answer, evidence.format(callee=callee, status=f" ({status})" if status else "")
