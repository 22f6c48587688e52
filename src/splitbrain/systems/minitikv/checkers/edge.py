"""``edge``: what devices wrote through their proxies is in the cluster, each element once and in order.

Each device appends unique elements to a list that it may share with others.  A ``write``, with the
device as key, is ok once the device's proxy has accepted the element.  A ``read`` returns the device's
list from one of two sources:

- the device's proxy.  ``ext`` has ``age_ms``: the list is that of the cluster at most so long ago,
  followed by the device's own writes that still waited in the proxy;
- the cluster itself, without an age.  Whatever the device wrote before must be there, so such a read
  comes at the end, when the proxy has delivered everything.

An element is *known* to be in the cluster from the end of the first read that shows it and was not made
by its own device's proxy.  Anomalies:

- ``lost-element``: acknowledged or known, and the cluster does not have it;
- ``duplicate-element``, ``phantom-element``, ``future-read``, ``failed-write-visible``: it is there
  twice, nobody wrote it, not yet, or its write had been refused;
- ``out-of-order``: of two writes of one device, one after the other, the second is there alone, or
  before the first;
- ``stale-beyond-bound``: a proxy's read lacks what was known longer ago than the age that it stated;
- ``stale-read``: a proxy's read lacks an acknowledged write of its own device.

Without a later read of the cluster itself an acknowledged write is not judged: ``unread``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import anomaly, quantiles, result, unknown
from splitbrain.checkers.time_text import exact, when
from splitbrain.checkers.verdict import Anomaly, Result, sort_anomalies
from splitbrain.history.history import History
from splitbrain.history.op import Op

AGE: Final = "age_ms"
"""In the ``ext`` of a proxy's read."""

_NEVER: Final = 1 << 62
_QUANTILES: Final = (0.5, 0.95, 1.0)


class _Write(msgspec.Struct):
    """An element and its operation.

    Attributes:
        acknowledged: index of the completion, if that was ok.
        known_by: the end of the first read that proves it to be in the cluster.
    """

    element: Any
    invoke: Op
    end: Op | None
    known_by: Op | None = None

    @property
    def acknowledged(self) -> int:
        return self.end.index if self.end is not None and self.end.type == "ok" else _NEVER


class _Read(msgspec.Struct, frozen=True):
    """A successful read; ``age_ns`` is None for one of the cluster itself."""

    invoke: Op
    end: Op
    age_ns: int | None

    @property
    def as_of_ns(self) -> int:
        """What the cluster had before this moment the read must show."""
        return self.invoke.time_ns - (self.age_ns or 0)


class EdgeChecker:
    """Every acknowledged write is there once and in order, and no read is older than it says."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        devices = _Devices(history)
        problems: list[Anomaly] = []
        for read in devices.reads:
            if budget.exceeded():
                return unknown("budget", "the budget ended before all reads were judged")
            problems += chain(devices.wrong_elements(read), devices.missing_elements(read))
        anomalies = _first_of_each_element(problems)
        acknowledged = [w for w in devices.writes.values() if w.acknowledged < _NEVER]
        unread = [w for w in acknowledged if w.acknowledged > devices.last_cluster_read(w)]
        ages = sorted(read.age_ns for read in devices.reads if read.age_ns is not None)
        stats = {
            "devices": len(devices.by_device),
            "acknowledged": len(acknowledged),
            "unread": len(unread),
            "reads": len(ages),
            "ages_s": quantiles(ages, _QUANTILES),
        }
        if unread and not anomalies:
            text = (
                f"{len(unread)} of {len(acknowledged)} acknowledged writes were not looked for"
            )
            return unknown("unread", f"{text} in the cluster at the end", stats=stats)
        summary = (
            f"{len(acknowledged)} writes of {len(devices.by_device)} devices are in the cluster, "
            "each once and in order"
        )
        return result("edge", anomalies, stats, summary)


def _first_of_each_element(problems: Sequence[Anomaly]) -> Sequence[Anomaly]:
    """One anomaly for each element, the most telling one: a lost element is missing in every read."""
    first: dict[Any, Anomaly] = {}
    for problem in sort_anomalies(problems):
        assert problem.picture is not None
        first.setdefault(problem.picture["element"], problem)
    return tuple(first.values())


class _Devices:
    """The writes and reads of a history.

    Attributes:
        writes: by element.
        by_device: the writes of each device, in the order of their invocations.
        reads: in the order of their ends.
    """

    def __init__(self, history: History) -> None:
        self.writes: dict[Any, _Write] = {}
        self.by_device: dict[Any, list[_Write]] = {}
        self.reads: list[_Read] = []
        for invoke, end in history.invocations():
            if invoke.f == "write":
                write = _Write(invoke.value, invoke, end)
                self.writes[invoke.value] = write
                self.by_device.setdefault(invoke.key, []).append(write)
            elif invoke.f == "read" and end is not None and end.type == "ok":
                age_ms = (end.ext or {}).get(AGE)
                age_ns = None if age_ms is None else round(age_ms * 1e6)
                self.reads.append(_Read(invoke, end, age_ns))
        self.reads.sort(key=lambda read: read.end.index)
        self._last_cluster_read: dict[Any, int] = {}
        self._devices_of_list: dict[Any, dict[Any, None]] = {}
        for read in self.reads:
            self._learn(read)

    def _learn(self, read: _Read) -> None:
        """Note which elements this read makes known, and which devices share the list."""
        reader = read.invoke.key
        # All devices of one list share one dictionary.
        devices = self._devices_of_list.setdefault(reader, {reader: None})
        for element in read.end.value:
            write = self.writes.get(element)
            if write is None:
                continue
            if write.invoke.key not in devices:
                other_devices = self._devices_of_list.get(
                    write.invoke.key, {write.invoke.key: None}
                )
                devices.update(other_devices)
                self._devices_of_list.update(dict.fromkeys(other_devices, devices))
            if write.known_by is None and (read.age_ns is None or write.invoke.key != reader):
                write.known_by = read.end
        if read.age_ns is None:
            self._last_cluster_read[reader] = max(
                read.invoke.index, self._last_cluster_read.get(reader, -1)
            )

    def last_cluster_read(self, write: _Write) -> int:
        """Index of the last time that the cluster was asked for the list of this write's device."""
        return self._last_cluster_read.get(write.invoke.key, -1)

    def wrong_elements(self, read: _Read) -> Iterator[Anomaly]:
        """Elements that should not be where they are."""
        latest_write: dict[Any, _Write] = {}  # of each device, the one that began last
        seen_elements = set()
        for element in read.end.value:
            write = self.writes.get(element)
            if element in seen_elements:
                text = f"{element} is there twice"
                yield _anomaly(element, "duplicate-element", text, read, write)
                continue
            seen_elements.add(element)
            if write is None:
                yield _anomaly(element, "phantom-element", f"nobody wrote {element}", read)
                continue
            if write.invoke.index > read.end.index:
                text = f"{element} was written only at {when(write.invoke)}"
                yield _anomaly(element, "future-read", text, read, write)
            elif write.end is not None and write.end.type == "fail":
                text = f"the write of {element} had been refused"
                yield _anomaly(element, "failed-write-visible", text, read, write)
            device = write.invoke.key
            latest = latest_write.setdefault(device, write)
            if write.acknowledged < latest.invoke.index:
                text = f"{latest.element} stands before {element}, which device {device} wrote first"
                yield _anomaly(element, "out-of-order", text, read, write, latest)
            elif write.invoke.index > latest.invoke.index:
                latest_write[device] = write

    def missing_elements(self, read: _Read) -> Iterator[Anomaly]:
        """Elements that should be there."""
        seen_elements = set(read.end.value)
        for device in self._devices_of_list[read.invoke.key]:
            writes = self.by_device.get(device, ())
            last = next((w for w in reversed(writes) if w.element in seen_elements), None)
            for write in writes:
                if write.element not in seen_elements and write.invoke.index < read.end.index:
                    problem = self._why_missed(read, write, last)
                    if problem is not None:
                        yield problem

    def _why_missed(self, read: _Read, write: _Write, last: _Write | None) -> Anomaly | None:
        is_own = write.invoke.key == read.invoke.key and write.acknowledged < read.invoke.index
        known_by = write.known_by
        was_known = known_by is not None and known_by.time_ns < read.as_of_ns
        subject = (
            f"{write.element}, which device {write.invoke.key} wrote at {when(write.invoke)},"
        )
        if read.age_ns is None and (is_own or was_known):
            text = f"{subject} is not in the cluster"
            return _anomaly(write.element, "lost-element", text, read, write)
        if was_known:
            assert known_by is not None
            text = (
                f"{subject} was in the cluster by {when(known_by)}, and is missing in a list that is "
                f"said to be {exact(read.age_ns or 0)} old"
            )
            return _anomaly(write.element, "stale-beyond-bound", text, read, write)
        if is_own:
            text = f"{subject} is missing in its own list"
            return _anomaly(write.element, "stale-read", text, read, write)
        if last is not None and write.acknowledged < last.invoke.index:
            text = f"{subject} is missing, and {last.element}, which it wrote later, is there"
            return _anomaly(write.element, "out-of-order", text, read, write, last)
        return None


def _anomaly(
    element: Any, kind: str, text: str, read: _Read, *writes: _Write | None
) -> Anomaly:
    ops: Sequence[Op] = [write.end or write.invoke for write in writes if write is not None]
    explanation = f"the read of device {read.invoke.key} at {when(read.end)}: {text}"
    culprit = read.end.index
    return anomaly(
        kind, explanation, *ops, read.end, key=read.invoke.key, culprit=culprit, element=element
    )


CHECKERS = {"edge": EdgeChecker}
