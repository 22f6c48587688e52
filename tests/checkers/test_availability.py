"""Outages and recoveries, in examples and compared with a direct implementation."""

from __future__ import annotations

from itertools import pairwise
from statistics import median
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.availability import FAULTS_MAX, AvailabilityChecker
from splitbrain.env.random import Random, Stream
from splitbrain.history.history import History
from splitbrain.history.op import Op

SECOND = 1_000_000_000


class Script:
    """Collects events by their time in milliseconds, and builds a history in time order."""

    def __init__(self) -> None:
        self.events: list[tuple[int, int, Op]] = []
        self.processes = 0

    def call(self, begin: int, end: int | None, kind: str = "ok", node: str = "n1") -> None:
        process, self.processes = self.processes, self.processes + 1
        named: dict[str, Any] = {"process": process, "f": "read", "node": node}
        self.events.append((begin, 1, Op(type="invoke", time_ns=begin * 1_000_000, **named)))
        if end is not None:
            self.events.append((end, 2, Op(type=kind, time_ns=end * 1_000_000, **named)))  # type: ignore[arg-type]

    def nemesis(self, ms: int, f: str, value: Any) -> None:
        self.events.append(
            (ms, 0, Op(process=-1, type="info", f=f, value=value, time_ns=ms * 1_000_000))
        )

    def fault(self, number: int, begin: int, end: int | None, fault: str = "kill") -> None:
        value = {"id": f"{fault}-{number}", "fault": fault, "targets": ["n1"]}
        self.nemesis(begin, f"start-{fault}", value)
        self.nemesis(begin, f"start-{fault}", value)
        if end is not None:
            self.nemesis(end, f"stop-{fault}", value)
            self.nemesis(end, f"stop-{fault}", value)

    def phases(self, main: int, heal: int, final: int, end: int) -> None:
        for name, ms in (("main", main), ("heal", heal), ("final", final), ("end", end)):
            self.nemesis(ms, "phase", {"phase": name})

    def stats(self) -> dict[str, Any]:
        ordered = sorted(self.events, key=lambda event: event[:2])
        history = History(op for _, _, op in ordered)
        result = AvailabilityChecker().check(history, {}, Budget(5))
        assert result.verdict == "valid"
        return dict(result.stats)


def test_outage_and_recovery_are_measured() -> None:
    script = Script()
    script.phases(0, 10_000, 10_200, 11_000)
    for ms in [*range(0, 3000, 100), *range(6500, 10_000, 100)]:
        script.call(ms, ms + 10)
    # Invoked during the fault: ends the outage, but does not prove recovery
    script.call(3050, 6300)
    script.call(3100, 3200, "fail")
    script.fault(1, 3000, 6000)
    stats = script.stats()
    assert stats["outage_s"] == round(6.3 - 2.91, 3)
    assert stats["outage_at_s"] == 2.91
    assert stats["recovery_s"] == stats["median_recovery_s"] == 0.51
    assert stats["availability"] == 0.7  # nothing completed in seconds 3, 4 and 5
    (fault,) = stats["faults"]
    assert fault == {
        "id": "kill-1", "fault": "kill", "targets": ["n1"], "start_s": 3.0, "stop_s": 6.0,
        "outage_s": 3.3, "recovery_s": 0.51,
    }  # fmt: skip


def test_empty_history_has_no_figures() -> None:
    stats = Script().stats()
    assert stats["availability"] is None
    assert (stats["outage_s"], stats["faults"], stats["nodes"]) == (0.0, [], {})


def test_each_node_has_its_own_figures() -> None:
    script = Script()
    script.phases(0, 4000, 4000, 4000)
    for ms in range(0, 4000, 500):
        script.call(ms, ms + 1, node="n1")
        script.call(ms, ms + 1, "ok" if ms < 2000 else "fail", node="n2")
    nodes = script.stats()["nodes"]
    assert nodes["n1"] == {"availability": 1.0, "outage_s": 0.5, "asked": 8, "ok": 8}
    assert nodes["n2"] == {"availability": 0.5, "outage_s": 2.499, "asked": 8, "ok": 4}


def test_listed_faults_are_capped() -> None:
    script = Script()
    for number in range(FAULTS_MAX + 50):
        script.fault(number, number * 10, number * 10 + 5)
    assert len(script.stats()["faults"]) == FAULTS_MAX


# --- comparison with a direct implementation ------------------------------------------------------


def random_script(stream: Stream) -> tuple[Script, dict[str, Any]]:
    """Return a random script and the events in it."""
    main = stream.choice((0, 700))
    heal = main + stream.randrange(0, 9000)
    final = heal + stream.randrange(0, 3000)
    end = final + stream.randrange(0, 4000)
    script = Script()
    script.phases(main, heal, final, end)
    calls, faults = [], []
    for _ in range(stream.randrange(40)):
        begin = stream.randrange(main, heal + 1)
        if stream.random() < 0.3:
            begin = stream.randrange(final, end + 1)
        last = heal if begin <= heal else end
        done = stream.randint(begin, last) if stream.random() < 0.9 else None
        kind = stream.choice(("ok", "ok", "fail", "info"))
        script.call(begin, done, kind)
        if done is not None and kind == "ok":
            calls.append((begin, done))
    step_ms = stream.choice((1, 300))  # with 300, faults begin and end at the same time
    for number in range(stream.randrange(6)):
        begin = main + (stream.randrange(main, heal + 1) - main) // step_ms * step_ms
        stops = [
            begin + stream.randint(0, final - begin) // step_ms * step_ms for _ in range(5)
        ]
        stop = stream.choice((None, *stops))
        fault = stream.choice(("kill", "clock-jump"))
        stop = begin if fault == "clock-jump" else stop
        script.fault(number, begin, None if fault == "clock-jump" else stop, fault)
        faults.append((begin, stop, fault))
    timeline = {"main": main, "heal": heal, "final": final, "end": end}
    return script, {**timeline, "calls": calls, "faults": sorted(faults, key=lambda f: f[0])}


def on_axis(timeline: dict[str, Any], ms: int) -> int:
    healing = max(0, min(ms, timeline["final"]) - timeline["heal"])
    return ms - healing


def longest_gap(times: list[int], begin: int, end: int) -> int:
    inside = [begin, *sorted(m for m in times if begin <= m <= end), max(begin, end)]
    return max(b - a for a, b in pairwise(inside))


def by_definition(timeline: dict[str, Any]) -> dict[str, Any]:
    """Compute the figures directly from their definitions."""
    calls = [(on_axis(timeline, b), on_axis(timeline, e)) for b, e in timeline["calls"]]
    ends = [e for _, e in calls]
    main, heal, end = timeline["main"], timeline["heal"], on_axis(timeline, timeline["end"])
    seconds = (heal - main) // 1000
    seconds_with_success = [
        any(main + 1000 * k <= e < main + 1000 * (k + 1) for e in ends) for k in range(seconds)
    ]
    rows, recoveries, unrecovered = [], [], 0
    for begin, stop, fault in timeline["faults"]:
        healed = None if stop is None else on_axis(timeline, stop)
        later = [e for b, e in calls if healed is not None and b >= healed]
        first_success = min(later, default=None)
        outage = longest_gap(
            ends, on_axis(timeline, begin), end if first_success is None else first_success
        )
        recovery = (
            None
            if first_success is None or healed is None or fault == "clock-jump"
            else first_success - healed
        )
        rows.append(
            (begin / 1000, outage / 1000, None if recovery is None else recovery / 1000)
        )
        open_faults = [
            f for f in timeline["faults"]
            if stop is not None and f[0] < stop and (f[1] is None or f[1] > stop)
        ]  # fmt: skip
        if healed is not None and fault != "clock-jump" and not open_faults:
            recoveries.append(end - healed if recovery is None else recovery)
            unrecovered += recovery is None
    until = min([e for e in ends if e >= heal], default=end)
    return {
        "availability": round(sum(seconds_with_success) / seconds, 4) if seconds else None,
        "outage_s": longest_gap(ends, main, until) / 1000,
        "recovery_s": max(recoveries) / 1000 if recoveries else None,
        "median_recovery_s": round(median(recoveries) / 1000, 3) if recoveries else None,
        "unrecovered": unrecovered,
        "faults": rows,
    }


def test_figures_match_their_definitions() -> None:
    for seed in range(300):
        script, timeline = random_script(Random(seed).stream("availability"))
        expected, stats = by_definition(timeline), script.stats()
        faults = [(f["start_s"], f["outage_s"], f["recovery_s"]) for f in stats["faults"]]
        assert sorted(faults, key=repr) == sorted(expected.pop("faults"), key=repr)
        assert {name: stats[name] for name in expected} == pytest.approx(expected, abs=2e-3)
