"""The evidence that clients did not use the nodes, so that the faults tested nothing.

An operation that succeeds while every node is paused or dead was served by something else. The
history shows that by chance, and ``harness.observers.client_check`` tries it at the end of a run.
It also finds the servers outside the test without which a client fails.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.bands import end_marker
from splitbrain.checkers.result_text import counted, name_list
from splitbrain.checkers.statement import Statement
from splitbrain.history.history import History

CLIENT_CHECK: Final = "client_check"
"""The key of the ``ClientRecord`` in the end marker."""

ADVICE: Final = (
    "make the clients connect only to the addresses that splitbrain passes to them, and the nodes "
    "advertise only their own; if the clients rightly work without the nodes, as with a cache, or "
    "need another server, pass "
    "--option verify-clients=false"
)


class ClientRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of the experiment.

    Attributes:
        served: the number of operations that succeeded while all nodes were paused, by function.
        why_not: why the experiment showed nothing.
        nodes_stay_dead: whether the history's kills are evidence too.
        needed: the addresses outside the test without which an operation failed.
        unneeded: the other such addresses to which a client tried to connect.
    """

    served: Mapping[str, int] = {}
    why_not: str = ""
    nodes_stay_dead: bool = False
    needed: Sequence[str] = ()
    unneeded: Sequence[str] = ()

    @classmethod
    def of(cls, history: History) -> ClientRecord:
        return msgspec.convert(end_marker(history).get(CLIENT_CHECK, {}), cls)

    @property
    def assumption(self) -> str:
        if self.unneeded and not self.why_not:
            return (
                f"the clients sent no operation to {name_list(self.unneeded)} (outside the test; "
                "they connect there, but also work without it)"
            )
        text = f"the clients used the nodes (not verified, because {self.why_not})"
        return text if self.why_not else ""


def needed_statement(addresses: Sequence[str]) -> Statement:
    statement = Statement(
        headline="the clients depend on a server that is not part of the test", advice=ADVICE
    )
    detail = f"their operations succeed only if they can connect to {name_list(addresses)}"
    return statement.with_detail(detail, ": ")


def served_statement(served: Mapping[str, int], state: str) -> Statement:
    """Describe the operations that succeeded while all nodes were ``paused`` or ``dead``."""
    operations = " and ".join(counted(count, f"{f} operation") for f, count in served.items())
    statement = Statement(
        headline="the clients did not use the nodes that got the faults", advice=ADVICE
    )
    return statement.with_detail(f"{operations} succeeded while every node was {state}", ": ")
