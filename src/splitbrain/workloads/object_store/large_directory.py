"""Fills one directory beyond the largest page of a listing, among the other operations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.object_store.requests import PAGE_MAX, ListingRequest
from splitbrain.contracts.generator import Context, Emit, Generator, Offer
from splitbrain.history.op import Op
from splitbrain.workloads.object_store.generator import StoreRequests

_KEY: Final = 0
_SHARE: Final = 0.15
_WORKER_SHARE: Final = 0.3
"""On a slow store, the batches would otherwise occupy all workers."""
_BATCH: Final = 16
"""The number of objects that one operation writes, so that a short run can fill the directory."""
_BATCHES: Final = PAGE_MAX // _BATCH + 2
_ATTEMPTS_MAX: Final = 4 * _BATCHES
_LISTINGS: Final = {
    "list": ListingRequest(page_size=2 * PAGE_MAX),
    "list-pages": ListingRequest(page_size=300),
    "list-delimiter": ListingRequest(delimiter="/"),
    "list-start-after": ListingRequest(start_after="0002"),
}
"""Each is sent once, if the test has its kind. The final reads add listings without parameters."""


class WithLargeDirectory(msgspec.Struct, frozen=True):
    """Replaces some operations of ``requests``, until the directory is full and has been listed.

    Attributes:
        listings: those that have not been sent yet.
        attempted, ended, written: the numbers of batches that began, ended and succeeded.
    """

    requests: StoreRequests
    listings: tuple[ListingRequest, ...]
    attempted: int = 0
    ended: int = 0
    written: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.requests.op(test, ctx)
        if not isinstance(offer, Emit) or not self.listings:
            return offer
        is_busy = self.attempted - self.ended >= _WORKER_SHARE * len(ctx.threads)
        if is_busy or ctx.random.random() >= _SHARE:
            return Emit(offer.op, replace(self, requests=offer.next))
        if self.written < _BATCHES and self.attempted < _ATTEMPTS_MAX:
            first = self.attempted * _BATCH
            name, *others = (f"{number:04}" for number in range(first, first + _BATCH))
            f, request = "put", ListingRequest(name=name, others=tuple(others), version=1)
            after = replace(self, attempted=self.attempted + 1)
        else:
            f, request = "list", self.listings[0]
            after = replace(self, listings=self.listings[1:])
        return Emit(replace(offer.op, f=f, key=_KEY, value=msgspec.to_builtins(request)), after)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if (event.key, event.f) == (_KEY, "put") and event.type != "invoke":
            written = self.written + (event.type == "ok")
            return replace(self, ended=self.ended + 1, written=written)
        return replace(self, requests=self.requests.update(test, ctx, event))


def with_large_directory(requests: StoreRequests) -> Generator:
    if "list-large" not in requests.kinds:
        return requests
    listings = tuple(request for kind, request in _LISTINGS.items() if kind in requests.kinds)
    other_keys = replace(requests.keys, next_key=_KEY + 1)
    return WithLargeDirectory(replace(requests, keys=other_keys), listings)


def filling_requests(operations: float) -> float:
    """Estimate the additional requests of a run with this many operations."""
    return min(operations * _SHARE, _BATCHES) * (_BATCH - 1)
