"""An ETag is opaque, but it must identify one version of its object in every response."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.checkers.linearizable.prepare import Call
from splitbrain.checkers.result_text import show
from splitbrain.checkers.verdict import Anomaly
from splitbrain.checkers.workloads.read_after_write import RegisterCalls


def wrong_etag(register: RegisterCalls, tagged: Iterable[tuple[Call, str]]) -> Anomaly | None:
    """Return an anomaly if a version has no ETag or two, or two versions have the same one."""
    by_version: dict[int, tuple[Call, str]] = {}
    by_etag: dict[str, Call] = {}
    for call, quoted in tagged:
        version, etag = call.action[1], quoted.strip('"')
        if not etag:
            return register.anomaly("wrong-etag", (call,), "its ETag was empty or missing")
        first, first_etag = by_version.setdefault(version, (call, etag))
        if etag != first_etag:
            conclusion = f"one version has the ETags {show(first_etag)} and {show(etag)}"
            return register.anomaly("wrong-etag", (first, call), conclusion)
        first = by_etag.setdefault(etag, call)
        if first.action[1] != version:
            conclusion = f"both versions have the ETag {show(etag)}"
            return register.anomaly("wrong-etag", (first, call), conclusion)
    return None
