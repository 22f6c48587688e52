"""The options of the workloads for object stores, and the requests that follow from them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from splitbrain.checkers.object_store.coverage import RequestPlan
from splitbrain.checkers.object_store.requests import VARIANTS, RequestKind
from splitbrain.checkers.workloads.read_after_write import READ_AFTER_WRITE
from splitbrain.contracts.option import option
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Unsupported
from splitbrain.workloads.keys import KeyWindow

MIB: Final = 2**20
SIZE_MIN: Final = 8
"""Smaller bodies could be equal by chance, and then have the same ETag."""


class ObjectStoreOptions(KeyWindow, owner="workloads"):
    keys = 3
    skip_requests: tuple[RequestKind, ...] = option(
        (),
        "The kinds of requests that the workloads objects and listing leave out, for example to "
        "test a server despite a known bug. The verdict names them.",
        kind="kind of request",
    )


class ObjectsOptions(ObjectStoreOptions, owner="workloads"):
    object_bytes: int = option(
        6 * MIB,
        "The size of the largest objects in the workload objects. An upload has several parts "
        "only if it exceeds 5 MiB.",
        between=(SIZE_MIN, 64 * MIB),
    )


def is_linearizable(spec: TestSpec) -> bool:
    """Whether the test's guarantee is linearizability, as opposed to read-after-write consistency.

    Raises:
        Unsupported: the guarantee is weaker than both.
    """
    guarantee = ConsistencyOptions.given(spec).guarantee or spec.level
    if guarantee in ("bounded-staleness", "eventual"):
        raise Unsupported.about(
            f"the {spec.workload} workload",
            f"cannot check the guarantee {guarantee}. Use --option "
            "guarantee=linearizable or guarantee=read-after-write",
        )
    return guarantee != READ_AFTER_WRITE


def request_plan(
    spec: TestSpec, kinds: Iterable[str], impossible: Mapping[str, str], unused: Sequence[str]
) -> RequestPlan:
    """Return the plan for a workload's kinds of requests, given the reasons against some."""
    sent, omitted = [], dict(impossible)
    skipped: set[str] = set(ObjectStoreOptions.of(spec).skip_requests)
    for kind in kinds:
        if skipped.intersection((kind, *VARIANTS.get(kind, ()))):
            omitted[kind] = "of the option skip-requests"
        elif kind not in omitted:
            sent.append(kind)
    return RequestPlan(tuple(sent), omitted, unused)
