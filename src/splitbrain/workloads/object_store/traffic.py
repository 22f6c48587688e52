"""Estimates the requests and bytes of a run, because a hosted object store charges for them."""

from __future__ import annotations

import math
from collections import Counter
from typing import Final

from splitbrain.checkers.object_store.requests import PART_BYTES, ListingRequest, ObjectRequest
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.workloads.listing import NAMES
from splitbrain.workloads.object_store.generator import KeyState, StoreRequests
from splitbrain.workloads.object_store.large_directory import (
    WithLargeDirectory,
    filling_requests,
)

_SAMPLES: Final = 10_000
_UNIT: Final = 1000
"""The number of operations to which the estimate refers if the run has no limit."""
_HUNT_RATE_HZ: Final = 100.0
_HUNT_RUN_S: Final = 10.0
"""The rate and the duration of a typical run in a hunt."""
_EXTRAS: Final = {
    "put-cut": (5, 1),
    "put-empty": (5, 1),
    "copy-onto-itself": (5, 1),
    "multipart-aborted": (7, 2),
    "multipart-resent": (2, 1),
}
"""The additional requests of some special cases, and the additional bodies that they upload."""


def traffic_estimate(spec: TestSpec, workload: Workload) -> str | None:
    """Describe the traffic of a workload for object stores, or return None for any other workload."""
    planned = len(spec.operations) or (spec.rate_hz or 0) * spec.time_limit_s
    subject = "this run sends"
    if not planned:
        subject = f"the rate has no limit, and every {_UNIT:,} operations send"
    traffic = _traffic(spec, workload, planned or _UNIT)
    return traffic and f"{subject} {traffic}"


def hunt_estimate(
    spec: TestSpec, workload: Workload, seconds: float, rate_hz: float | None
) -> str | None:
    """Describe the traffic of a hunt that runs only this workload, at the user's rate if any."""
    assumed_hz = rate_hz or _HUNT_RATE_HZ
    traffic = _traffic(spec, workload, assumed_hz * _HUNT_RUN_S, runs=seconds / _HUNT_RUN_S)
    if traffic is None:
        return None
    text = f"{seconds:,.0f} s of {workload.name} at {assumed_hz:g} operations a second send {traffic}"
    return text if rate_hz else f"{text}. Some runs have no rate limit, unless you set --rate"


def _traffic(
    spec: TestSpec, workload: Workload, operations: float, runs: float = 1
) -> str | None:
    """Describe the traffic of runs that each have this many operations.

    The estimate is generous: it assumes that the rate is reached, that every object exists, and
    that no read is rejected.
    """
    generator = workload.generator
    filling = 0.0
    if isinstance(generator, WithLargeDirectory):
        generator, filling = generator.requests, filling_requests(operations)
    if not isinstance(generator, StoreRequests):
        return None
    sample = _sample(generator)
    requests, uploaded, downloaded = (
        sample[name] * operations / _SAMPLES for name in ("requests", "uploaded", "downloaded")
    )
    keys = generator.keys
    key_count = keys.width + 2 * operations / (keys.least + keys.most)
    final_reads = key_count * min(spec.concurrency, len(spec.nodes))
    requests += final_reads + filling
    downloaded += final_reads * sample["stored"] / _SAMPLES
    if witnesses := workload.witness_keys:  # each is written once, and read twice
        witness_bytes = witnesses.count * witnesses.operations(0).write.value.get("size", 0)
        requests += 3 * witnesses.count
        uploaded += witness_bytes
        downloaded += 2 * witness_bytes
    return (
        f"about {round(runs * requests, -1):,.0f} requests, with {runs * uploaded / 1e6:,.1f} MB "
        f"of objects uploaded and at most about {runs * downloaded / 1e6:,.1f} MB downloaded"
    )


def _sample(generator: StoreRequests) -> Counter[str]:
    stream = Random(0).stream("traffic")
    totals: Counter[str] = Counter()
    size = 1
    for number in range(_SAMPLES):
        state = KeyState(1 + number % generator.keys.most, ((1, size),), is_missing=False)
        f, request = generator.draws.draw(stream, state, generator.kinds)
        if isinstance(request, ListingRequest):
            entries = {request.entry_for(name) for name in NAMES} - {None}
            totals["requests"] += math.ceil(len(entries) / (request.page_size or math.inf)) or 1
            totals["uploaded"] += request.version or 0
            continue
        size = request.size or size
        extra_requests, extra_bodies = _EXTRAS.get(request.variant or "", (0, 0))
        totals["requests"] += _request_count(request) + extra_requests
        totals["uploaded"] += (request.size or 0) * (1 + extra_bodies)
        totals["downloaded"] += 2 * size if extra_bodies else 0
        totals["stored"] += size
        if f == "get":
            first, last = request.byte_range or (0, size)
            totals["downloaded"] += min(last, size) - first
    return totals


def _request_count(request: ObjectRequest) -> int:
    """An upload is also created and completed. A copy needs a temporary object, and its deletion."""
    if request.via == "multipart":
        return 2 + math.ceil((request.size or 0) / PART_BYTES)
    return 3 if request.via else 1
