"""Counts the faults that a run injected."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from splitbrain.checkers.bands import IDLENESS, NO_TRIGGER, REJECTED
from splitbrain.checkers.first_write import POD_CRASHES
from splitbrain.results.bands import Application
from splitbrain.results.text import and_list, plural


def effective_faults(bands: Sequence[Application]) -> list[Application]:
    """Return the faults that had an effect."""
    bands = [band for band in bands if band.effect not in ("no-effect", "masked")]
    bands = [band for band in bands if not band.missed]
    # Omit a kind of fault that was probed but never confirmed.
    effective = {band.fault for band in bands if band.effect == "effective" or not band.proof}
    return [band for band in bands if band.fault in effective]


def masked_faults(bands: Sequence[Application]) -> list[Application]:
    """Return the faults that had no effect because of another fault."""
    return [band for band in bands if _is_masked_by_fault(band)]


def _is_masked_by_fault(band: Application) -> bool:
    """A fault is also masked if it had nothing to act on."""
    causes = {proof.get("masked") for proof in band.proof}
    return band.effect == "masked" and bool(causes - {IDLENESS, NO_TRIGGER, REJECTED})


def counts_text(bands: Sequence[Application]) -> str:
    pod_nouns = {band.fault: POD_CRASHES[band.fault] for band in bands if band.removes_pod}
    counts = Counter(pod_nouns.get(band.fault, band.fault) for band in bands)
    return and_list([_fault_count_text(*item) for item in sorted(counts.items())])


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
