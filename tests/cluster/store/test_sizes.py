"""No request logs more bytes than its computed size. New request types are tested automatically."""

from __future__ import annotations

import typing
from typing import Any

import msgspec
import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.region import UnsafeDestroyRange
from splitbrain.cluster.messages.txn import Mutation, MutationKind
from splitbrain.cluster.store.replies import ALL_READS, RAW_REQUESTS, REPLY, size_of

LARGE = b"x" * 1000
SAMPLES: dict[Any, tuple[Any, Any]] = {
    bytes: (b"k", LARGE),
    bytes | None: (b"k", LARGE),
    tuple[bytes, ...]: ((b"k",), (b"k", LARGE)),
    tuple[tuple[bytes, bytes], ...]: (((b"k", b"v"),), ((LARGE, b"v"), (b"k", LARGE))),
    tuple[tuple[bytes, bool], ...]: (((b"k", False),), ((LARGE, False),)),
    tuple[Mutation, ...]: (
        (Mutation(MutationKind.PUT, b"k"),),
        (Mutation(MutationKind.PUT, LARGE), Mutation(MutationKind.PUT, b"k", LARGE)),
    ),
}
"""A small and a large (1,000-byte) sample for each type of field that holds keys or values."""
LOGGED = sorted(
    set(REPLY) - ALL_READS - {UnsafeDestroyRange},
    key=lambda request: request.__name__,
)


@pytest.mark.parametrize("kind", LOGGED)
def test_the_size_of_a_request_includes_all_its_keys_and_values(kind: Any) -> None:
    hints = typing.get_type_hints(kind)
    del hints["context"]
    samples = {name: SAMPLES[hint] for name, hint in hints.items() if hint in SAMPLES}
    unknown_fields = {name for name, hint in hints.items() if "bytes" in str(hint)} - set(
        samples
    )
    assert samples, "the request has no keys; if that is intended, exclude it from LOGGED"
    assert not unknown_fields, (
        f"SAMPLES has no entry for the types of these fields: {unknown_fields}"
    )
    needed = {f.name: 1 for f in msgspec.structs.fields(kind) if f.required}
    small = kind(**needed | {name: small_value for name, (small_value, _) in samples.items()})
    for name, (_, large_value) in samples.items():
        large = msgspec.structs.replace(small, **{name: large_value})
        assert size_of(large) >= str(large_value).count("x"), name


def test_requests_with_large_keys_are_rejected(new_cluster: Any) -> None:
    """In each of these requests, only the keys are large."""
    context = m.Context()
    put = (Mutation(MutationKind.PUT, b"k"),)
    requests = {
        "raw": [
            m.RawDelete(LARGE, context),
            m.RawBatchDelete((LARGE,), context),
            m.RawDeleteRange(b"a", LARGE, context),
        ],
        "txn": [
            txn.Prewrite(put, b"k", 10, use_async_commit=True, secondaries=(LARGE,)),
            txn.Prewrite(put, LARGE, 10),
            txn.PessimisticLock(((LARGE, False),), b"k", 10, 10),
            txn.BatchRollback((LARGE,), 10),
        ],
    }
    for mode, requests_of_mode in requests.items():
        cluster = new_cluster(mode=mode, max_entry_bytes=500)
        cluster.start()
        leader = cluster.leader()
        last_index = cluster.stores[leader].status()["last"]
        for request in requests_of_mode:
            reply = cluster.call(leader, request)
            error = reply.error if type(request) in RAW_REQUESTS else reply.region_error
            assert isinstance(error, m.EntryTooLarge), request
        assert cluster.stores[leader].status()["last"] == last_index
