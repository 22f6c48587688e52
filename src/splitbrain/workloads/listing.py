"""The ``listing`` workload: lists directories of an object store while their objects change."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec

from splitbrain.checkers.object_store.listing import ListingChecker
from splitbrain.checkers.object_store.requests import ANSWERS, REJECTIONS, ListingRequest
from splitbrain.contracts.objects import LISTING_METHODS
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.keys import FinalReadsByAll
from splitbrain.workloads.object_store.generator import KeyState, store_requests
from splitbrain.workloads.object_store.large_directory import with_large_directory
from splitbrain.workloads.object_store.listing_client import ListingClient
from splitbrain.workloads.object_store.options import (
    ObjectStoreOptions,
    is_linearizable,
    request_plan,
)
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read

OPTIONS = ObjectStoreOptions.declarations()

NAMES: Final = ("a", "b-a", "b/a", "b/b", "b/c/a", "b0", "c/a", "d e", "d+%41", "é")
"""The objects of a directory. Some sort just before or after ``b/``, and some need escaping.

No name is the directory of another, because stores on a file system cannot hold both.
"""
_SLASH_KEYS: Final = ("b/c/", "e/")
"""The empty objects with which clients represent folders. Only the first has other objects in it."""
_SLASH_SHARE: Final = 0.1
_EARLY_SHARE: Final = 0.25
_BATCH_SHARE: Final = 0.15
_SPECIAL_CASES: Final = (
    "put-slash-key", "delete-batch", "list-partial-prefix", "list-start-before-prefix", "list-large",
)  # fmt: skip
_UNUSED: Final = (
    "ListObjects version 1", "listings of versions or uploads", "delimiters other than /",
    "start keys inside a common prefix or after the prefix", "keys with // or ..",
)  # fmt: skip
_FUNCTIONS: Final = {"put": 35, "delete": 20, "list": 45}
_PARAMETERS: Final = {
    "list-pages": ("page_size", 0.35, (1, 2, 3, 5)),
    "list-delimiter": ("delimiter", 0.35, ("/",)),
    "list-prefix": ("prefix", 0.2, ("b", "b/", "b/c/", "d")),
    "list-start-after": ("start_after", 0.2, (*NAMES, "aa", "cz")),
}
"""The field of each kind of listing, its probability, and its values."""


class ListingDraws(msgspec.Struct, frozen=True):
    def draw(
        self, stream: Stream, state: KeyState, kinds: Collection[str]
    ) -> tuple[str, ListingRequest]:
        if state.number == 1:  # each directory begins with an empty object
            return "put", ListingRequest(name=stream.choice(NAMES), version=0)
        f = stream.weighted({f: weight for f, weight in _FUNCTIONS.items() if f in kinds})
        if f != "list":
            return f, _change(stream, state.number if f == "put" else None, kinds)
        fields: dict[str, Any] = {}
        for kind, (field, share, values) in _PARAMETERS.items():
            if kind in kinds and stream.random() < share:
                fields[field] = stream.choice(values)
        if "list-partial-prefix" not in kinds and not fields.get("prefix", "/").endswith("/"):
            del fields["prefix"]
        start_after = fields.pop("start_after", None)
        request = ListingRequest(**fields)
        if (
            request.prefix
            and "list-start-before-prefix" in kinds
            and stream.random() < _EARLY_SHARE
        ):
            fields["start_after"] = stream.choice(
                [name for name in NAMES if name < request.prefix]
            )
        # Servers differ on a start inside a common prefix.
        elif start_after and request.entry_for(start_after) == start_after:
            fields["start_after"] = start_after
        return f, ListingRequest(**fields)

    def kinds_of(self, op: Op) -> list[str]:
        return ListingRequest.of(op).kinds(op.f)


def _change(stream: Stream, version: int | None, kinds: Collection[str]) -> ListingRequest:
    """Draw a put of this version, or a delete if it is None."""
    if "put-slash-key" in kinds and stream.random() < _SLASH_SHARE:
        return ListingRequest(
            name=stream.choice(_SLASH_KEYS), version=None if version is None else 0
        )
    if version is None and "delete-batch" in kinds and stream.random() < _BATCH_SHARE:
        name, *others = stream.sample(NAMES, 3)
        return ListingRequest(name=name, others=tuple(others))
    return ListingRequest(name=stream.choice(NAMES), version=version)


def listing(spec: TestSpec) -> Workload:
    """The listings of an object store must reflect all completed writes and deletions.

    Clients put, overwrite and delete objects, and list them with prefixes, delimiters, start keys and
    small pages. A listing need not be a snapshot. With ``guarantee=linearizable``, a change that one
    listing has shown must also appear in all later ones, even if it has not been acknowledged.
    """
    options = ObjectStoreOptions.of(spec)
    is_requested = ConsistencyOptions.given(spec).guarantee is not None
    linearizable = is_linearizable(spec) and is_requested
    plan = request_plan(spec, (*_FUNCTIONS, *_PARAMETERS, *_SPECIAL_CASES), {}, _UNUSED)
    workload = Workload(
        name="listing",
        vocabulary="objects",
        generator=with_large_directory(store_requests(ListingDraws(), plan.kinds, options)),
        final_generator=FinalReadsByAll(f="list", readers=len(spec.nodes)),
        final_reads="every-node",
        client=ListingClient,
        checkers={"listing": ListingChecker(linearizable=linearizable, plan=plan)},
        functions=("put", "list"),
        client_state=ClientState.STATELESS,
        answers=ANSWERS - REJECTIONS,
        methods=LISTING_METHODS,
    )
    witness = write_and_read("put", {"name": "a", "version": 1}, [["a", 1]], read="list")
    return with_witness_keys(workload, spec, witness)


WORKLOADS = {"listing": listing}
