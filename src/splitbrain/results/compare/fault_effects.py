"""Measures what clients observed during each fault of a run, and between faults.

The main phase is divided into stretches, each of which yields one value per figure:

    no fault      |  leader killed           | after |  no fault ...
    about 2 s     |  until it was healed     | 3 s   |

Overlapping faults form a single stretch, because their effects on clients cannot be separated.
Faults that had no effect are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.bands import reaches_no_majority
from splitbrain.results.bands import Application, cut_links
from splitbrain.results.measurements import Figure, Ints, Measurements
from splitbrain.results.text import shorten

_CONSEQUENCES: Final = {
    "kill": "killed",
    "power": "powered off",
    "pause": "paused",
    "oom": "killed for running out of memory",
    "cpu": "starved of CPU time",
    "disk-full": "out of disk space",
    "upgrade": "upgraded",
    "bit-flip": "restarted with a flipped bit on disk",
    "truncate": "restarted with truncated data",
    "stale-block": "restarted with an earlier version of a block on disk",
}
"""The faults that are classified by their targets. The words are part of ``compare --json``."""
_POD_CONSEQUENCES: Final = {"delete": "deleted", "evict": "evicted"}

QUIET: Final = "no fault"
SEVERAL: Final = "overlapping faults"
FIGURES: Final[Mapping[str, Figure]] = {
    "outage-s": Figure(
        "outage", "longest time without a successful operation, up to 3 s after the fault", "s"
    ),
    "p99-ms": Figure(
        "p99", "99th percentile latency of all operations, including failed ones", "ms"
    ),
    "throughput": Figure("throughput", "successful operations per second", "/s", larger=True),
    "after-p99-ms": Figure(
        "p99 afterwards", "99th percentile latency in the 3 s after the fault", "ms"
    ),
    "after-throughput": Figure(
        "throughput afterwards", "throughput in the 3 s after the fault", "/s", larger=True
    ),
}
"""The figures that are measured for each fault."""
_NAME_MAX: Final = 60
_SECOND_NS: Final = 1_000_000_000
_AFTER_NS: Final = 3 * _SECOND_NS
_PIECE_NS: Final = 2 * _SECOND_NS
_SHORTEST_NS: Final = _SECOND_NS // 2
"""Shorter stretches are not measured."""
_OPERATIONS_MIN: Final = 20
"""The minimum number of operations needed to compute a percentile."""


class Stretch(msgspec.Struct, frozen=True):
    """A part of the main phase. Times are in ns since the phase began.

    Attributes:
        kind: the kind of the active fault, or ``QUIET``.
        after_ns: the end of the recovery period after the fault, which is measured separately.
    """

    kind: str
    begin_ns: int
    end_ns: int
    after_ns: int


def kind_of(band: Application, nodes: Sequence[str]) -> str:
    """Classify a fault by its action and targets, as far as these matter to clients.

    >>> kill = Application(fault="kill", targets=("n1",), parameters={"leader": "n1"})
    >>> kind_of(kill, ("n1", "n2", "n3")), kind_of(kill, ("n1",))
    ('leader killed', 'node killed')
    """
    leader = band.parameters.get("leader")
    consequence = (_POD_CONSEQUENCES if band.removes_pod else _CONSEQUENCES).get(band.fault)
    if consequence and band.targets:
        if len(nodes) > 1 and set(band.targets) >= set(nodes):
            target = "all nodes"
        elif len(nodes) > 1 and len(band.targets) * 2 > len(nodes):
            target = "majority"
        elif leader is None or len(nodes) == 1:
            target = "node"
        else:
            target = "leader" if leader in band.targets else "follower"
        return f"{target} {consequence}"
    cut = cut_links(band)
    if band.fault == "partition" and leader is not None and cut is not None:
        if reaches_no_majority(str(leader), cut, nodes):
            return "leader partitioned from the majority"
        return "partition, leader in the majority"
    return shorten(band.fault.replace("-", " "), _NAME_MAX)


def stretches_of(
    bands: Iterable[Application], nodes: Sequence[str], length_ns: int
) -> Iterator[Stretch]:
    """Divide the main phase into stretches. The times of ``bands`` are relative to its start."""
    merged: list[Stretch] = []
    for band in sorted(bands, key=lambda band: band.start_ns):
        begin_ns, end_ns = max(0, band.start_ns), min(band.until_ns(length_ns), length_ns)
        is_outside = end_ns < begin_ns or begin_ns >= length_ns
        if is_outside or band.effect in ("no-effect", "masked"):
            continue
        if merged and begin_ns < merged[-1].end_ns:
            last = merged.pop()
            begin_ns, end_ns, kind = last.begin_ns, max(last.end_ns, end_ns), SEVERAL
        else:
            kind = kind_of(band, nodes)
        merged.append(Stretch(kind, begin_ns, end_ns, end_ns))
    quiet_since_ns = 0
    for index, fault in enumerate(merged):
        yield from _quiet_stretches(quiet_since_ns, fault.begin_ns)
        next_ns = merged[index + 1].begin_ns if merged[index + 1 :] else length_ns
        # An instantaneous fault, such as a leadership transfer, affects clients for about a second.
        end_ns = min(max(fault.end_ns, fault.begin_ns + _SECOND_NS), next_ns)
        quiet_since_ns = min(end_ns + _AFTER_NS, next_ns)
        yield Stretch(fault.kind, fault.begin_ns, end_ns, quiet_since_ns)
    yield from _quiet_stretches(quiet_since_ns, length_ns)


def _quiet_stretches(begin_ns: int, end_ns: int) -> Iterator[Stretch]:
    count = max(1, round((end_ns - begin_ns) / _PIECE_NS))
    edges = [begin_ns + (end_ns - begin_ns) * index // count for index in range(count + 1)]
    for begin, end in pairwise(edges):
        if end - begin >= _SHORTEST_NS:
            yield Stretch(QUIET, begin, end, end)


def effects_of(
    measurements: Measurements, stretches: Iterable[Stretch]
) -> dict[str, list[dict[str, float]]]:
    """The figures of each stretch, by kind of fault."""
    effects: dict[str, list[dict[str, float]]] = {}
    success_ns = measurements.succeeded_ns
    for stretch in stretches:
        figures = _figures(measurements, success_ns, stretch.begin_ns, stretch.end_ns)
        if stretch.kind != QUIET:
            first, last = np.searchsorted(success_ns, (stretch.begin_ns, stretch.after_ns))
            moments = [stretch.begin_ns, *success_ns[first:last].tolist(), stretch.after_ns]
            figures["outage-s"] = float(np.diff(moments).max()) / _SECOND_NS
            figures_after = _figures(measurements, success_ns, stretch.end_ns, stretch.after_ns)
            figures |= {
                f"after-{name}": figures_after[name]
                for name in figures_after
                if f"after-{name}" in FIGURES
            }
        effects.setdefault(stretch.kind, []).append(figures)
    return effects


def _figures(
    measurements: Measurements, success_ns: Ints, begin_ns: int, end_ns: int
) -> dict[str, float]:
    """Throughput and latency between two times."""
    if end_ns - begin_ns < _SHORTEST_NS:
        return {}
    success_count = int(np.diff(np.searchsorted(success_ns, (begin_ns, end_ns)))[0])
    figures = {"throughput": success_count * _SECOND_NS / (end_ns - begin_ns)}
    first, last = np.searchsorted(measurements.start_ns, (begin_ns, end_ns))
    if last - first >= _OPERATIONS_MIN:
        latencies_ns = measurements.latency_ns[first:last]
        figures["p99-ms"] = float(np.percentile(latencies_ns, 99, method="inverted_cdf")) / 1e6
    return figures
