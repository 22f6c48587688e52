"""What experiments have shown about the cause of a finding."""

from __future__ import annotations

import msgspec


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of the experiments of `shrink`.

    Attributes:
        statement: the conclusion and its counts, as one sentence.
        established: whether the experiments have settled which faults the failure needs.
        needs: the faults that it needs, by name. It is empty if the cause is not established, or
            if the failure needs no fault.
        role: `leader` or `follower` if the fault was shown to be harmless on the other role.
        unsettled: the questions that the experiments left open.
    """

    statement: str
    established: bool = False
    needs: tuple[str, ...] = ()
    role: str = ""
    unsettled: tuple[str, ...] = ()
