"""Counts the faults that a run injected."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from splitbrain.checkers.bands import IDLENESS, NO_TRIGGER, REJECTED
from splitbrain.results.bands import Application
from splitbrain.results.fault_text import fault_count
from splitbrain.results.text import and_list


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
    """Count the faults of each kind, such as ``2 kills and 1 power loss``."""
    counts = Counter(band.wording for band in sorted(bands, key=lambda band: band.fault))
    return and_list([fault_count(wording, number) for wording, number in counts.items()])
