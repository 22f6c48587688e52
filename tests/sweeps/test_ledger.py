"""Whatever the background traffic looks like, a planned fault must strike each of the test's writes.

The oracle knows which requests the test has caused. It feeds them, mixed with heartbeats, through
the code that numbers calls and plans faults, and then looks for their points in the plan.
"""

import itertools
from base64 import b64encode
from hashlib import sha1
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from splitbrain.substrates.proxy import HeldCall
from splitbrain.substrates.proxy.digests import digests_of
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.traffic import AttemptTraffic, Habits
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.settings import SweepSettings

APPLICATION = SimpleNamespace(
    links={"link": ("shop-1", "bank-1")}, services={"shop": ("shop-1",), "bank": ("bank-1",)}
)
HEARTBEATS = {
    "constant": lambda attempt, tick: b"ping 0",
    "process ID": lambda attempt, tick: b"ping 0 from %d" % (40000 + attempt),
    "timestamp": lambda attempt, tick: b"ping 0 at %d" % (10**9 + 100 * attempt + tick),
    "counter": lambda attempt, tick: b"ping %d" % tick,
    "random": lambda attempt, tick: b"pi%c%c" % (97 + attempt, 97 + tick % 26),
    "base64": lambda attempt, tick: (
        b"ping 0 " + b64encode(sha1(b"%d %d" % (attempt, tick)).digest())
    ),
    "unknown": lambda attempt, tick: None,
}
WRITES = {
    "another method": lambda heartbeat: b"charge 5",
    "another number": lambda heartbeat: heartbeat and heartbeat.replace(b"ping ", b"ping 77"),
    "unknown": lambda heartbeat: None,
}


class Simulation:
    def __init__(self, protocol, heartbeat, write):
        self.habits = Habits(Exclusions(()))
        self.protocol, self.heartbeat, self.write = protocol, heartbeat, write
        self.numbers, self.attempts = itertools.count(1), itertools.count()

    def exchange(self, traffic, content):
        number = next(self.numbers)
        for side, outcome in (("request", ""), ("reply", "data")):
            call, _ = traffic.observe(
                HeldCall(
                    number=number,
                    side=side,
                    link="link",
                    protocol=self.protocol,
                    signature="POST /rpc",
                    writes=True,
                    outcome=outcome,
                    request_digests=digests_of(content),
                    reply_digests=digests_of(b"ok") if outcome else (),
                )
            )
        return call

    def attempt(self, events, *, idle_ticks=0):
        """Events are heartbeats (h), writes (w) and the end of the action (|)."""
        attempt, ticks, writes = next(self.attempts), itertools.count(), []
        traffic = AttemptTraffic(APPLICATION, self.habits, 0, is_learning=bool(idle_ticks))
        self.habits.idle.begin_attempt()
        traffic.is_watching = True
        for _ in range(idle_ticks):
            self.exchange(traffic, self.heartbeat(attempt, next(ticks)))
        traffic.is_watching = False
        traffic.begin_action()
        for event in events:
            if event == "|":
                traffic.end_action()
                continue
            content = self.heartbeat(attempt, next(ticks))
            if event == "w":
                writes.append(self.exchange(traffic, self.write(content)))
            else:
                self.exchange(traffic, content)
        return traffic, writes


@given(
    st.sampled_from(["http", "bytes"]),
    st.sampled_from(list(HEARTBEATS)),
    st.sampled_from(list(WRITES)),
    st.tuples(st.integers(0, 5), st.integers(0, 8)),
    st.lists(
        st.tuples(st.text("hw", max_size=12), st.text("hw", max_size=12)),
        min_size=2,
        max_size=3,
    ),
)
def test_each_write_gets_a_fault_and_every_other_call_is_counted(
    protocol, heartbeat, write, watches, scripts
):
    simulation = Simulation(protocol, HEARTBEATS[heartbeat], WRITES[write])
    for ticks in watches:
        simulation.attempt("|", idle_ticks=ticks)
    recordings = [simulation.attempt(f"{during}|{after}") for during, after in scripts]
    plan = SweepPlan(SweepSettings(), (), ())
    plan.add_recordings([traffic.calls for traffic, _ in recordings])
    for traffic, _ in recordings:
        plan.account(AttemptSchedule(), traffic.all_calls)

    steps = [schedule.steps[0] for schedule in plan.remaining]
    lost_replies = {step.point for step in steps if step.fault == "lost-reply"}
    counted = sum(entry.count for entry in plan.ledger.entries if entry.row.skipped)
    for traffic, writes in recordings:
        first_copies = {call.request_digests or call: call for call in reversed(writes)}
        for call in writes:
            # Only a copy of an earlier write that has got faults may be taken for a heartbeat.
            is_exempt = call.is_idle and call not in first_copies.values()
            assert call.after in lost_replies or is_exempt
        assert sum(call.after not in lost_replies for call in traffic.all_calls) <= counted


def test_a_constant_heartbeat_gets_faults_after_a_write_that_it_may_commit():
    simulation = Simulation("http", HEARTBEATS["constant"], WRITES["another method"])
    for ticks in (3, 6):
        simulation.attempt("|", idle_ticks=ticks)
    traffic, _ = simulation.attempt("|hhhhwhhhh")
    plan = SweepPlan(SweepSettings(faults=("lost-reply",)), (), ())
    plan.add_recordings([traffic.calls] * 2)

    points = {schedule.steps[0].point for schedule in plan.remaining}
    struck = "".join("x" if call.after in points else "." for call in traffic.calls)
    assert struck == "xx..xxx.."


def test_writes_keep_their_numbers_however_many_heartbeats_precede_them():
    for heartbeat, write in [
        *itertools.product(["constant", "process ID", "timestamp", "base64"], WRITES),
        ("counter", "another method"),
    ]:
        simulation = Simulation("http", HEARTBEATS[heartbeat], WRITES[write])
        for ticks in (3, 6):
            simulation.attempt("|", idle_ticks=ticks)
        for events in ("w|w", "hhw|hhhwh"):
            traffic, writes = simulation.attempt(events)
            assert [call.after.occurrence for call in writes] == [1, 2], (heartbeat, write)
            assert [call for call in traffic.calls if not call.is_idle] == writes
