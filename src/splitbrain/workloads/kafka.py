"""The ``kafka`` workload, in which clients append to logs and poll from committed offsets.

Each session is a consumer. It starts after the last committed offset, polls, and commits the offset
of what it received. At the end, every node reads every log from the beginning. These reads
are repeated until they reach the last acknowledged offset, or make no progress for
``catch-up-seconds``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from splitbrain.checkers.runs.messages import MessagesChecker
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.durability import (
    Access,
    DataType,
    Durability,
    KeyHistory,
    Write,
)
from splitbrain.checkers.workloads.log import LogChecker
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.durability import DurabilityOptions
from splitbrain.workloads.keys import FinalReadsByAll, KeyWindow, ReadShare, sliding_keys
from splitbrain.workloads.log_clients import LogClient, RpcLogClient


class KafkaOptions(KeyWindow, ReadShare):
    keys = 4
    stores_offsets: bool = option(
        True,
        "Whether the system stores the offsets that consumers commit. If it does, a run in which "
        "it never returns one is unknown.",
    )


OPTIONS = KafkaOptions.declarations()

_WAIT_NS: Final = 2_000_000_000
"""The delay before the final reads, which lets all nodes catch up."""


class _LastOffset(DataType):
    """A write is the offset of a message, and a read is the last offset that it reached."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        return [write for write in key.writes if write.end and write.value > value]


def _accesses(op: Op) -> list[Access]:
    if op.f == "send":
        return [("w", op.key, op.value[0] if op.type == "ok" else None)]
    if op.f == "read" and op.type == "ok":
        return [("r", op.key, max((offset for offset, _ in op.value[1]), default=-1))]
    return []


def kafka(spec: TestSpec) -> Workload:
    """Messages in Kafka-style logs must keep their offsets, and consumers must not skip any.

    Clients send unique messages to several logs, poll the logs, and commit offsets. The checker
    reports messages that are lost, duplicated or reordered, and any offset at which two different
    messages were seen. It runs on Maelstrom nodes, and on systems with the ``kafka`` vocabulary.
    """
    options = KafkaOptions.of(spec)
    reads = options.read_share

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("poll", None) if stream.random() < reads else ("send", unique)

    uses_rpc = spec.vocabulary != "kafka"
    checkers: dict[str, Checker] = {"log": LogChecker(stores_offsets=options.stores_offsets)}
    if uses_rpc:
        checkers["messages"] = MessagesChecker()
    return Workload(
        name="kafka",
        vocabulary="rpc" if uses_rpc else "kafka",
        generator=sliding_keys(draw, options),
        final_generator=FinalReadsByAll(wait_ns=_WAIT_NS),
        final_reads="every-node",
        client=RpcLogClient if uses_rpc else LogClient,
        checkers=checkers,
        functions=("send", "poll"),
        client_state=ClientState.STATEFUL,
        methods=() if uses_rpc else ("send", "poll", "commit_offset", "committed_offset"),
        durability=Durability(
            data_type=_LastOffset(),
            accesses=_accesses,
            catch_up_s=DurabilityOptions.of(spec).catch_up_seconds,
            has_stale_reads=False,  # a lagging node returns fewer messages, but skips none
        ),
    )


WORKLOADS = {"kafka": kafka}
