"""The published bugs of etcd's watches and revisions, and the tests that can trigger them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from splitbrain import Evidence, TestSpec, may_have_fault
from splitbrain.systems.etcd.settings import EtcdOptions, numbers_of

_BUGS: Final = {
    15220: ("send a requested progress notification out of order", "3.4.25", "3.5.8"),
    15271: ("repeat events after a member has received a snapshot", "3.4.25", "3.5.8"),
    17529: ("skip compacted events without an error on a busy stream", "3.4.31", "3.5.13"),
    17780: ("reuse a revision after a crash during a compaction", "3.4.32", "3.5.14"),
    18089: ("drop the event of a delete at the compaction revision", "3.4.34", "3.5.16"),
    19179: ("drop a delete event after a restart during a compaction", "3.4.36", "3.5.18"),
    20221: (
        "report older revisions to a watch that is ahead of its member",
        "3.4.38",
        "3.5.22",
        "3.6.2",
    ),
}
"""For each number in etcd's bug tracker, the symptom and the releases that fixed it."""


def watch_bugs_behind(
    spec: TestSpec,
    kind: str,
    version: str,
    evidence: Evidence | None = None,
    compacts_itself: bool = False,
) -> str:
    """Describe the bugs of this version that fit the test and the evidence, or return ""."""
    numbers = numbers_of(version)
    causes = [
        f"{symptom} (etcd bug {bug}, fixed in {fix})"
        for bug in _candidates(spec, kind, evidence or Evidence(), compacts_itself)
        for symptom, *fixes in [_BUGS[bug]]
        for fix in fixes
        if numbers[:2] == numbers_of(fix)[:2] and numbers < numbers_of(fix)
    ]
    return f"etcd {version} may {', or '.join(causes)}" if causes else ""


def _candidates(
    spec: TestSpec, kind: str, evidence: Evidence, compacts_itself: bool
) -> Iterator[int]:
    def follows(*faults: str) -> bool:
        return may_have_fault(spec, *faults) and evidence.may_follow(*faults)

    anomaly = evidence.anomaly
    may_be_delete = anomaly is None or (anomaly.picture or {}).get("skipped") == "delete"
    options = EtcdOptions.of(spec)
    is_replicated = len(spec.nodes) > 1
    was_compacted = compacts_itself or follows("compact")
    was_interrupted = was_compacted and follows("kill", "power")
    if kind in ("false-progress", "stale-progress") and options.watch_progress == "requested":
        yield 15220
    if kind == "stale-progress" and is_replicated:
        yield 20221
    if is_replicated and follows("partition", "pause"):
        yield from {"duplicate-event": [15271], "event-order": [15271, 20221]}.get(kind, [])
    if kind in ("lost-event", "false-progress") and was_compacted:
        if options.watch_copies:
            yield 17529
        if may_be_delete:
            yield 18089
        if may_be_delete and was_interrupted:
            yield 19179
    if kind in ("revision-conflict", "version-order") and was_interrupted:
        yield 17780
