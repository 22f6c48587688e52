"""Adds the durability check, which requires the final reads to include all acknowledged writes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from splitbrain.checkers.workloads.durability import (
    DURABILITY,
    Access,
    DataType,
    Durability,
    DurabilityChecker,
    Elements,
    WithoutLaggingNodes,
)
from splitbrain.checkers.workloads.final_reads import Skipped
from splitbrain.checkers.workloads.read_values import ReadValuesChecker, Values
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.history.op import Op
from splitbrain.workloads.txn_client import Guarantee
from splitbrain.workloads.txn_keys import FINAL


class DurabilityOptions(Options, owner="workloads"):
    check_durability: bool = option(
        True,
        "Report the loss of an acknowledged write, even if the isolation level allows such a "
        "loss. If this is false, the test also writes no witness keys.",
    )
    catch_up_seconds: float = option(
        10.0,
        "At the end of the test, splitbrain waits for lagging replicas to catch up. If they "
        "make no progress for this many seconds, the acknowledged writes that are still "
        "missing are reported as lost. A watch has this long to deliver the last write, "
        "and a kafka node to return it.",
    )


OPTIONS = DurabilityOptions.declarations()


def with_durability(
    workload: Workload,
    spec: TestSpec,
    data_type: DataType,
    accesses: Callable[[Op], Iterable[Access]],
    name_key: Callable[[Any], str] = "key {}".format,
    *,
    key_noun: str = "key",
) -> Workload:
    """Add the durability check to a workload. ``Durability`` describes the arguments."""
    options = DurabilityOptions.of(spec)
    if not options.check_durability:
        return without_durability(workload, "the option check-durability is false")
    is_transactional = workload.vocabulary == "txn"
    durability = Durability(
        data_type=data_type,
        accesses=accesses,
        catch_up_s=options.catch_up_seconds,
        # Systems with timestamps serve final reads from leaders, so every node returns the same
        # result.
        every_node=is_transactional and not spec.timestamps,
        final_ext=FINAL if is_transactional else None,
        name_key=name_key,
        key_noun=key_noun,
    )
    checkers = {**workload.checkers, DURABILITY: DurabilityChecker(durability)}
    return msgspec.structs.replace(workload, durability=durability, checkers=checkers)


def without_durability(workload: Workload, why: str) -> Workload:
    """Make the verdict state that durability was not checked."""
    checkers = {**workload.checkers, "skipped": Skipped(f"durability, because {why}")}
    return msgspec.structs.replace(workload, checkers=checkers)


def with_read_values(
    workload: Workload,
    spec: TestSpec,
    values: Callable[[], Values],
    accesses: Callable[[Op], Iterable[Access]],
    name_key: Callable[[Any], str],
) -> Workload:
    """Check a transactional workload's reads against its writes, unless timestamps already do."""
    guarantee = Guarantee.of(spec)
    if guarantee.timestamps or guarantee.allows("G1a"):
        return workload
    checker = ReadValuesChecker(values, accesses, name_key, current=guarantee.reads_are_current)
    return msgspec.structs.replace(workload, checkers={**workload.checkers, "reads": checker})


def with_catch_up(workload: Workload, spec: TestSpec) -> Workload:
    """Let the replicas of a set workload lag. The set checker still reports lost elements."""
    durability = with_durability(workload, spec, Elements(), single_key("add")).durability
    if durability is None:
        return workload
    set_checker = WithoutLaggingNodes(workload.checkers["set"], durability)
    checkers = {**workload.checkers, "set": set_checker}
    return msgspec.structs.replace(workload, durability=durability, checkers=checkers)


def single_key(write: str) -> Callable[[Op], Iterable[Access]]:
    """Return the ``accesses`` function for a workload of single-key reads and writes."""
    return partial(_single_access, {"read": "r", write: "w"})


def _single_access(kinds: Mapping[str, str], op: Op) -> list[Access]:
    return [(kinds[op.f], op.key, op.value)] if op.f in kinds else []
