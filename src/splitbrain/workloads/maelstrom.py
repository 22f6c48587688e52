"""Aliases that make some workloads available under Maelstrom's names."""

from __future__ import annotations

import msgspec

from splitbrain.checkers.runs.messages import MessagesChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.workloads.cas_register import cas_register
from splitbrain.workloads.txn_micros import append, wr


def lin_kv(spec: TestSpec) -> Workload:
    """Alias of cas-register for Maelstrom nodes: register operations must be linearizable.

    This workload also counts the messages that the nodes send to each other over Maelstrom's
    protocol.
    """
    return _renamed("lin-kv", cas_register(spec))


def txn_list_append(spec: TestSpec) -> Workload:
    """Alias of append for Maelstrom nodes: checks isolation with lists (requires transactions).

    This workload also counts the messages that the nodes send to each other over Maelstrom's
    protocol.
    """
    return _renamed("txn-list-append", append(spec))


def txn_rw_register(spec: TestSpec) -> Workload:
    """Alias of wr for Maelstrom nodes: checks isolation with registers (requires transactions).

    This workload also counts the messages that the nodes send to each other over Maelstrom's
    protocol.
    """
    return _renamed("txn-rw-register", wr(spec))


def _renamed(name: str, workload: Workload) -> Workload:
    checkers = {**workload.checkers, "messages": MessagesChecker()}
    return msgspec.structs.replace(workload, name=name, checkers=checkers)


WORKLOADS = {
    "lin-kv": lin_kv,
    "txn-list-append": txn_list_append,
    "txn-rw-register": txn_rw_register,
}
