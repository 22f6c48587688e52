"""The ``objects`` workload: reads and writes of an object store, with and without conditions.

A condition usually names the version that a client saw last, so that concurrent writers race for it.
That version may have been deleted since. The other conditions deliberately name an older version.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec

from splitbrain.checkers.object_store.objects import ObjectsChecker
from splitbrain.checkers.object_store.requests import (
    ANSWERS,
    PART_BYTES,
    SEVERAL_PARTS,
    VARIANTS,
    ObjectRequest,
)
from splitbrain.contracts.objects import OBJECTS_METHODS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.keys import FinalReadsByAll
from splitbrain.workloads.object_store.generator import KeyState, store_requests
from splitbrain.workloads.object_store.objects_client import ObjectsClient
from splitbrain.workloads.object_store.options import (
    SIZE_MIN,
    ObjectsOptions,
    is_linearizable,
    request_plan,
)
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read

OPTIONS = ObjectsOptions.declarations()

_WRITES: Final = {
    "put": 8, "put-if-absent": 5, "put-if-match": 20,
    "multipart": 3, "multipart-if-absent": 1, "multipart-if-match": 2,
    "copy": 2, "copy-if-absent": 1, "copy-if-match": 2,
    "delete": 7, "delete-if-match": 4,
}  # fmt: skip
_READS: Final = {
    "get": 18, "get-if-match": 3, "get-if-none-match": 3,
    "get-range": 6, "get-range-if-match": 3, "copy-from": 2,
    "head": 7, "head-if-match": 2, "head-if-none-match": 2,
}  # fmt: skip
_SPECIAL_CASES: Final = {
    "put-cut": 2, "put-empty": 1, "multipart-aborted": 1, "multipart-resent": 2,
    "copy-onto-itself": 1, "copy-escaped": 1, "delete-batch": 1,
    "get-suffix": 2, "get-open-range": 2,
}  # fmt: skip
_WEIGHTS: Final = _WRITES | _READS | _SPECIAL_CASES
_UNUSED: Final = (
    "version IDs", "conditions on dates or copy sources", "copies with new metadata",
    "copied or omitted parts", "reads of parts", "checksums", "chunked or presigned uploads",
    "content headers", "appends", "renames", "tags", "ACLs", "encryption", "storage classes",
    "Object Lock",
)  # fmt: skip
_MISSING_FACTOR: Final = 3
"""Creations are this much more frequent while the object is missing, so that they race."""
_NEWEST_SHARE: Final = 0.7
_SMALL_SIZES: Final = (SIZE_MIN, 100, 1000)
"""There are few, so that an overwrite often keeps the size."""
_SMALL_SHARE: Final = 0.75
_LARGE_SHARE: Final = 0.01
_LARGE_UPLOAD_SHARE: Final = 0.2
_WITNESS_BYTES: Final = 300_000
"""Too large for a store to keep with the metadata."""


class ObjectDraws(msgspec.Struct, frozen=True):
    size_max: int

    def draw(
        self, stream: Stream, state: KeyState, kinds: Collection[str]
    ) -> tuple[str, ObjectRequest]:
        kind = stream.weighted({kind: _weight(kind, state) for kind in kinds})
        method, _, condition = kind.partition("-if-")
        fields: dict[str, Any] = {"if_absent": condition == "absent"}
        if kind in VARIANTS:
            method, fields["variant"] = VARIANTS[kind][0], kind
        if _refers_to_version(kind):
            is_newest = stream.random() < _NEWEST_SHARE
            version, size = state.seen[0] if is_newest else stream.choice(state.seen)
            if condition == "match":
                fields["if_match"] = version
            if condition == "none-match":
                fields["if_none_match"] = version
            if kind == "get-suffix":  # it may be longer than the object
                return "get", ObjectRequest(tail=-stream.randint(1, size + size // 2), **fields)
            if kind == "get-open-range":
                return "get", ObjectRequest(
                    tail=stream.randrange(size), within=version, **fields
                )
            if method == "get-range":
                first = stream.randrange(size)
                byte_range = (first, first + stream.randrange(size))
                return "get", ObjectRequest(byte_range=byte_range, within=version, **fields)
        if method in ("get", "head", "delete"):
            return method, ObjectRequest(**fields)
        if method != "put":
            fields["via"] = method
        if method == "copy-from":
            return "get", ObjectRequest(version=state.number, **fields)
        size = min(
            self._size(stream, "put" if kind == "multipart-aborted" else method), self.size_max
        )
        return "put", ObjectRequest(version=state.number, size=size, **fields)

    def _size(self, stream: Stream, method: str) -> int:
        """Stores keep small objects with their metadata, and split the others into blocks."""
        large_share = _LARGE_UPLOAD_SHARE if method == "multipart" else _LARGE_SHARE
        if stream.random() < large_share:
            return stream.randint(min(PART_BYTES + 1, self.size_max), self.size_max)
        if stream.random() < _SMALL_SHARE:
            return stream.choice(_SMALL_SIZES)
        return (1 << stream.randint(12, 20)) + stream.choice((-1, 0, 1, 999))

    def kinds_of(self, op: Op) -> list[str]:
        return ObjectRequest.of(op).kinds(op.f)


def _refers_to_version(kind: str) -> bool:
    return kind.endswith("-match") or kind in ("get-range", "get-suffix", "get-open-range")


def _weight(kind: str, state: KeyState) -> int:
    if _refers_to_version(kind) and not state.seen:
        return 0
    if kind.endswith("-if-absent") and state.is_missing:
        return _MISSING_FACTOR * _WEIGHTS[kind]
    return _WEIGHTS[kind]


def objects(spec: TestSpec) -> Workload:
    """An object store must return intact, current objects, and apply conditions atomically.

    Clients put, get, head, delete, copy and upload objects in parts, with and without conditions,
    and often with outdated ETags. Every body and range that they read is verified. With the
    guarantee ``read-after-write``, they send no conditional writes.
    """
    options = ObjectsOptions.of(spec)
    linearizable = is_linearizable(spec)
    impossible = {}
    if not linearizable:
        why = "conditional writes need guarantee=linearizable"
        impossible = {kind: why for kind in _WRITES if "-if-" in kind}
    if options.object_bytes <= PART_BYTES:
        impossible[SEVERAL_PARTS] = "of the option object-bytes"
    plan = request_plan(spec, (*_WEIGHTS, SEVERAL_PARTS), impossible, _UNUSED)
    drawn_kinds = [kind for kind in plan.kinds if kind in _WEIGHTS]
    generator = store_requests(ObjectDraws(options.object_bytes), drawn_kinds, options)
    workload = Workload(
        name="objects",
        vocabulary="objects",
        generator=generator,
        final_generator=FinalReadsByAll(f="get", readers=len(spec.nodes)),
        final_reads="every-node",
        client=ObjectsClient,
        checkers={"objects": ObjectsChecker(linearizable=linearizable, plan=plan)},
        functions=("put", "get"),
        client_state=ClientState.STATELESS,
        answers=ANSWERS,
        methods=OBJECTS_METHODS,
    )
    first_version = {"version": 1, "size": min(_WITNESS_BYTES, options.object_bytes)}
    return with_witness_keys(
        workload, spec, write_and_read("put", first_version, 1, read="get")
    )


WORKLOADS = {"objects": objects}
