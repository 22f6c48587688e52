"""Checks that writes made through edge proxies reach the cluster exactly once and in order.

Each device appends unique elements to a list, which it may share with other devices. A ``write``
has the device as its key, and succeeds once the device's proxy has accepted the element. A ``read``
returns the device's list from one of two sources:

- The device's proxy. The result is the cluster's list as of at most ``age_ms`` (in ``ext``) ago,
  followed by the device's own writes that were still queued in the proxy.
- The cluster itself, in which case there is no age. The result must include all earlier writes of
  the device, so these reads happen at the end, after the proxy has delivered everything.

An element is *known* to be in the cluster once a read returns it, unless that read was served by
the proxy of the device that wrote it. The anomalies are:

- ``lost-element``: an acknowledged or known element is missing from the cluster.
- ``duplicate-element``: an element occurs twice.
- ``phantom-element``: an element was never written.
- ``future-read``: an element was read before it was written.
- ``failed-write-visible``: an element was read although its write was rejected.
- ``out-of-order``: the later of two sequential writes of a device appears before the earlier one,
  or without it.
- ``stale-beyond-bound``: a proxy read misses an element that has been known for longer than the
  read's stated age.
- ``stale-read``: a proxy read misses an acknowledged write of its own device.

An acknowledged write that is not followed by a read of the cluster cannot be checked, and makes the
verdict unknown with reason ``unread``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import all_of
from splitbrain.checkers.result_text import anomaly, because, quantiles, result, step, unknown
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import ran_out_of
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import INDETERMINATE, Anomaly, Result, Step, sort_anomalies
from splitbrain.history.history import History
from splitbrain.history.op import Op

AGE: Final = "age_ms"
"""The field in the ``ext`` of a proxy read that holds its age."""

_NEVER: Final = 1 << 62
_QUANTILES: Final = (0.5, 0.95, 1.0)


class _Write(msgspec.Struct):
    """An element and the operation that wrote it.

    Attributes:
        acknowledged: the index of the completion, if it was ok.
        known_by: the completion of the first read that proves the element to be in the cluster.
    """

    element: Any
    invoke: Op
    end: Op | None
    known_by: Op | None = None

    @property
    def acknowledged(self) -> int:
        return self.end.index if self.end is not None and self.end.type == "ok" else _NEVER


class _Read(msgspec.Struct, frozen=True):
    """A successful read. ``age_ns`` is None for a read of the cluster itself."""

    invoke: Op
    end: Op
    age_ns: int | None

    @property
    def as_of_ns(self) -> int:
        """The read must include everything that the cluster had before this time."""
        return self.invoke.time_ns - (self.age_ns or 0)


@declare_scope(prefixes=True)
class EdgeChecker:
    """Checks that acknowledged writes appear once and in order, and reads are as fresh as stated."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        devices = _Devices(history)
        problems: list[Anomaly] = []
        for read in devices.reads:
            if budget.exceeded():
                return unknown(
                    "budget",
                    ran_out_of(
                        budget.why(),
                        "the checker ran out of time or memory before it had checked all reads",
                    ),
                )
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
        problem = (
            "could not be verified, because no read of the cluster succeeded after those writes"
        )
        observed = all_of(
            "acknowledged writes", len(acknowledged), len(unread), problem, "unread"
        )
        summary = "every acknowledged write is in the cluster, exactly once and in order"
        return result("edge", anomalies, stats, summary, observations=[observed])


def _first_of_each_element(problems: Sequence[Anomaly]) -> Sequence[Anomaly]:
    """Keep only the most severe anomaly per element, as a lost one is missing from every read."""
    first: dict[Any, Anomaly] = {}
    for problem in sort_anomalies(problems):
        assert problem.picture is not None
        first.setdefault(problem.picture["element"], problem)
    return tuple(first.values())


class _Devices:
    """The writes and reads of a history.

    Attributes:
        writes: the writes, by element.
        by_device: the writes of each device, in invocation order.
        reads: the reads, in completion order.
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
        """Record which elements this read makes known, and which devices share its list."""
        reader = read.invoke.key
        # All devices that share a list also share one dictionary.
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
        """Return the index of the last cluster read by this write's device, or -1."""
        return self._last_cluster_read.get(write.invoke.key, -1)

    def wrong_elements(self, read: _Read) -> Iterator[Anomaly]:
        """Yield anomalies for elements that should not be in the result, or are out of order."""
        latest_write: dict[Any, _Write] = {}  # the most recently invoked write of each device
        seen_elements = set()
        for element in read.end.value:
            write = self.writes.get(element)
            if element in seen_elements:
                text = f"the list contains {element} twice"
                yield _anomaly(element, "duplicate-element", text, read, write)
                continue
            seen_elements.add(element)
            if write is None:
                yield _anomaly(
                    element,
                    "phantom-element",
                    f"the list contains {element}, which no device wrote",
                    read,
                )
                continue
            if write.invoke.index > read.end.index:
                text = (
                    f"the list contains {element}, whose write began after the read had ended"
                )
                yield _anomaly(element, "future-read", text, read, write)
            elif write.end is not None and write.end.type == "fail":
                text = f"the list contains {element}, whose write was rejected"
                yield _anomaly(element, "failed-write-visible", text, read, write)
            device = write.invoke.key
            latest = latest_write.setdefault(device, write)
            if write.acknowledged < latest.invoke.index:
                text = (
                    f"the list has {latest.element} before {element}, but device {device} "
                    f"wrote {element} first"
                )
                yield _anomaly(element, "out-of-order", text, read, write, latest)
            elif write.invoke.index > latest.invoke.index:
                latest_write[device] = write

    def missing_elements(self, read: _Read) -> Iterator[Anomaly]:
        """Yield anomalies for elements that are missing from the result."""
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
        element = write.element
        if read.age_ns is None and (is_own or was_known):
            text = f"{element} is missing from the cluster"
            proof = None if is_own else known_by
            return _anomaly(element, "lost-element", text, read, write, known_by=proof)
        if was_known:
            text = (
                f"the list is missing {element}, which was already in the cluster at the time that "
                "the list claims to reflect"
            )
            return _anomaly(element, "stale-beyond-bound", text, read, write, known_by=known_by)
        if is_own:
            text = f"the list is missing {element}, but a device must see its own writes"
            return _anomaly(element, "stale-read", text, read, write)
        if last is not None and write.acknowledged < last.invoke.index:
            text = (
                f"the list has {last.element} without {element}, which device {write.invoke.key} "
                "wrote first"
            )
            return _anomaly(element, "out-of-order", text, read, write, last)
        return None


def _anomaly(
    element: Any,
    kind: str,
    text: str,
    read: _Read,
    *writes: _Write | None,
    known_by: Op | None = None,
) -> Anomaly:
    """Build an anomaly.  ``known_by`` is the read that proved the element to be in the cluster."""
    device = read.invoke.key
    steps = [_write_step(write) for write in writes if write is not None]
    ops = [line.op for line in steps]
    if known_by is not None:
        steps.append(
            step(
                known_by,
                f"another read showed that element {element} was already stored in the cluster",
            )
        )
    source = "the cluster"
    if read.age_ns is not None:
        source = f"its proxy, which claimed an age of at most {read.age_ns / 1e6:g} ms"
    steps.append(step(read.end, f"device {device} read its list from {source}"))
    return anomaly(
        kind,
        f"device {device} read its list at {when(read.end)}: {text}",
        *ops,
        read.end,
        key=device,
        culprit=read.end.index,
        steps=(*sorted(steps, key=lambda line: line.op), because(text)),
        element=element,
    )


def _write_step(write: _Write) -> Step:
    outcomes = {"ok": "its proxy accepted it", "fail": "its proxy rejected it"}
    last = write.end or write.invoke
    outcome = outcomes.get(last.type, "the outcome is unknown")
    text = f"device {write.invoke.key} wrote {write.element}, and {outcome}"
    return step(last, text, stated_outcome=None if last.type in outcomes else INDETERMINATE)


CHECKERS = {"edge": EdgeChecker}
