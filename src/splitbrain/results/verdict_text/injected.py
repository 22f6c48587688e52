"""The faults that a run injected or skipped, and the changes of leader that followed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.bands import IDLENESS, NO_TRIGGER, REJECTED
from splitbrain.checkers.first_write import POD_CRASHES
from splitbrain.checkers.result_text import name_list
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import Op
from splitbrain.results.bands import Application, unreached_faults
from splitbrain.results.stored_result import leaders_by_shard
from splitbrain.results.text import (
    and_list,
    plural,
)
from splitbrain.results.verdict_text.faults import event_lines
from splitbrain.results.verdict_text.lines import Line


def skipped_lines(spec: TestSpec | None, history: Sequence[Op]) -> list[Line]:
    """Name the scheduled faults that the run did not reach."""
    if spec is None or not spec.schedule or not len(history):
        return []
    names = [
        f"{fault.f.removeprefix('start-')} at {round(fault.time_ns / 1e9, 3):g} s"
        for fault in unreached_faults(spec, history)
    ]
    total = sum(fault.f.startswith("start-") for fault in spec.schedule)
    text = (
        f"{len(names)} of {plural(total, 'scheduled fault')}, because the main phase ended first "
        f"(--time-limit {spec.time_limit_s:g}): {name_list(names)}"
    )
    return [("skipped", text)] if names else []


def injected_lines(bands: Sequence[Application]) -> list[Line]:
    """Count the faults that had an effect, and separately those that other faults masked."""
    masked = [band for band in bands if _is_masked_by_fault(band)]
    bands = [band for band in bands if band.effect not in ("no-effect", "masked")]
    bands = [band for band in bands if not band.missed]
    # Omit a kind of fault that was probed but never confirmed.
    effective = {band.fault for band in bands if band.effect == "effective" or not band.proof}
    text = _counts_text([band for band in bands if band.fault in effective])
    if event_count := sum(bool(band.event) for band in bands if band.fault in effective):
        text += f", {event_count} of them triggered by an event"
    if masked:
        pronoun = "it" if len(masked) == 1 else "them"
        text = (
            f"{text or 'none'}; not counting {_counts_text(masked)}, because another fault "
            f"masked {pronoun}"
        )
    return [("faults", text), *event_lines(bands)]


def _is_masked_by_fault(band: Application) -> bool:
    """A fault is also masked if it had nothing to act on."""
    causes = {proof.get("masked") for proof in band.proof}
    return band.effect == "masked" and bool(causes - {IDLENESS, NO_TRIGGER, REJECTED})


def _counts_text(bands: Sequence[Application]) -> str:
    pod_nouns = {band.fault: POD_CRASHES[band.fault] for band in bands if band.removes_pod}
    counts = Counter(pod_nouns.get(band.fault, band.fault) for band in bands)
    return and_list([_fault_count_text(*item) for item in sorted(counts.items())])


def leader_lines(events: Sequence[Mapping[str, Any]]) -> list[Line]:
    """State whether the leader changed. Most leaders are polled, so a brief change can be missed."""
    shards = list(leaders_by_shard(events).values())
    if len(shards) != 1:
        return []
    first, *later = shards[0]
    if not later:
        return [("leader", f"no failover from {first.node} was observed")]
    times = "once" if len(later) == 1 else f"{len(later):,} times"
    return [("leader", f"changed at least {times}")]


def fallback_lines(events: Sequence[Mapping[str, Any]]) -> list[Line]:
    """Name the faults that struck a random node, because their role needed an unknown leader."""
    fallbacks = [event for event in events if event.get("kind") == "role-fallback"]
    at_random = [event for event in fallbacks if not event.get("last_leader")]
    if not at_random:
        return []
    first, *others = at_random
    text = (
        f"no leader was known for the {first['fault']} fault ({first['role']}) at "
        f"{first['time_ns'] / 1e9:.3f} s, so it struck {and_list(first['nodes'])} at random"
    )
    if others:
        text += f"; this also happened to {plural(len(others), 'later fault')}"
    return [("note", text)]


_FAULT_NOUNS: Final = {
    "power": "power loss",
    "oom": "out-of-memory kill",
    "clock": "clock fault",
    "loss": "packet loss",
    "cpu": "CPU shortage",
    "corruption": "message corruption",
    "rate": "slow link",
    "disk-slow": "slow disk",
    "disk-full": "full disk",
    "truncate": "truncated file",
    "change-members": "membership change",
    "transfer": "leader transfer",
    "compact": "compaction",
    "defragment": "defragmentation",
    "rewrite-aof": "AOF rewrite",
    "migrate-slots": "slot migration",
    "migrate-slots-atomically": "atomic slot migration",
}


def _fault_count_text(name: str, number: int) -> str:
    noun = _FAULT_NOUNS.get(name, name.replace("-", " "))
    nouns = f"{noun}es" if noun.endswith("ss") else noun if noun.endswith("s") else None
    return plural(number, noun, "lost replies" if name == "lost-reply" else nouns)
