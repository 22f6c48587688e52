"""Tests of the PostgreSQL failover logic against modeled servers under random faults."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from splitbrain.systems.common.failover import (
    Copy,
    Demote,
    Follow,
    Group,
    Promote,
    ServerStatus,
    Step,
    begin,
    begin_switchover,
    decide,
)

TICK_S = 0.5


def test_without_failovers_a_restarted_primary_resumes_its_role() -> None:
    group = Group(nodes=("n1", "n2"), fails_over=False)
    lead, _ = begin(group, 0.0)
    standby = ServerStatus(copy=1, standby=True, end=5)
    lead, steps = decide(group, lead, {"n2": standby}, 1000.0)
    assert steps == {"n2": Follow("n1")}
    restarted = ServerStatus(copy=0, standby=True, end=5)
    lead, steps = decide(group, lead, {"n1": restarted, "n2": standby}, 1001.0)
    assert (lead.leader, steps) == ("n1", {"n1": Promote()})


class Server:
    """A modeled server, and its pending orders."""

    def __init__(self) -> None:
        self.log: list[int] = []
        self.oldest = 0
        self.copy = -1
        self.standby = True
        self.follows = ""
        self.up = True
        self.order: Copy | None = None
        self.pending: list[Step] = []


class Simulation:
    """Modeled servers that stream over the links that are up, and clients that write to any of them."""

    def __init__(self, count: int, synchronous: bool, seed: int) -> None:
        self.random = random.Random(seed)
        names = tuple(f"n{number + 1}" for number in range(count))
        self.group = Group(nodes=names, synchronous=synchronous, patience_s=1.0)
        self.servers = {name: Server() for name in names}
        self.cut: set[frozenset[str]] = set()
        self.now_s = 0.0
        self.last_written = 0
        self.acknowledged: list[int] = []
        self.has_lost_commit = False
        self.fault_free = False
        self.switchover_share = 0.0
        self.switchovers = 0
        self.lead, steps = begin(self.group, self.now_s)
        self.give_orders(steps)

    def give_orders(self, steps: Any) -> None:
        for name, step in steps.items():
            if isinstance(step, Copy):
                # A file, so it also reaches a server that is down
                self.servers[name].order = step
                self.servers[name].pending.clear()
            else:
                self.servers[name].pending = [step]

    def happens(self, probability: float) -> bool:
        return self.fault_free or self.random.random() < probability

    def is_connected(self, name: str, other: str) -> bool:
        both_up = self.servers[name].up and self.servers[other].up
        return both_up and frozenset((name, other)) not in self.cut

    def streams(self, name: str) -> bool:
        server = self.servers[name]
        source = self.servers.get(server.follows)
        if source is None or not server.standby or not self.is_connected(name, server.follows):
            return False
        has_log = source.oldest <= len(server.log)
        return has_log and server.copy >= 0 and source.log[: len(server.log)] == server.log

    def standbys(self, name: str) -> Iterator[Server]:
        for other, server in self.servers.items():
            if server.follows == name and self.streams(other):
                yield server

    def execute_orders(self, name: str) -> None:
        server = self.servers[name]
        if server.order is not None and server.order.number != server.copy:
            leader = server.order.leader
            if not leader or (
                self.servers[leader].copy >= 0 and self.is_connected(name, leader)
            ):
                server.copy, server.follows = server.order.number, leader
                server.standby = bool(leader)
                server.log = list(self.servers[leader].log) if leader else []
                server.oldest = len(server.log)
            else:
                server.copy, server.standby, server.follows = -1, True, ""
        for step in server.pending:
            if isinstance(step, Promote):
                server.standby = False
            elif isinstance(step, Demote):
                server.standby = True
            elif isinstance(step, Follow):
                server.follows = step.leader
        server.pending.clear()

    def write(self, name: str) -> None:
        """Write to this server, even if another one has become the primary."""
        server = self.servers[name]
        if not server.up or server.standby or server.copy < 0:
            return
        self.last_written += 1
        server.log.append(self.last_written)
        for standby in self.standbys(name):
            if self.happens(0.7):
                standby.log = list(server.log)
        replicas = sum(standby.log == server.log for standby in self.standbys(name))
        if not self.group.synchronous or replicas >= self.group.standbys_needed:
            # A log that acknowledges a commit must contain all earlier acknowledged commits.
            self.has_lost_commit |= not set(self.acknowledged) <= set(server.log)
            self.acknowledged.append(self.last_written)

    def tick(self) -> None:
        self.now_s += TICK_S
        for name, server in self.servers.items():
            if server.up and self.happens(0.8):
                self.execute_orders(name)
        for name in self.random.choices(self.group.nodes, k=4):
            self.write(name)
        statuses = {
            name: ServerStatus(
                copy=server.copy,
                standby=server.standby,
                follows=server.follows,
                receives=self.streams(name),
                oldest=server.oldest,
                reached=len(server.log),
                end=len(server.log) if server.standby and not server.follows else None,
                standbys=len(list(self.standbys(name))),
            )
            for name, server in self.servers.items()
            if server.up and not server.pending and server.copy >= 0
            if self.happens(0.9)
        }
        decision = None
        if self.switchover_share and self.random.random() < self.switchover_share:
            to = self.random.choice(self.group.nodes)
            decision = begin_switchover(self.group, self.lead, statuses, to, self.now_s)
            self.switchovers += decision is not None
        self.lead, steps = decision or decide(self.group, self.lead, statuses, self.now_s)
        self.give_orders(steps)

    def change_faults(self) -> None:
        """Inject a random pause, partition or kill, or heal all faults."""
        name, other = self.random.sample(self.group.nodes, 2)
        server, link = self.servers[name], frozenset((name, other))
        fault = self.random.randrange(5)
        if fault == 0:
            server.up = not server.up
        elif fault == 1:
            self.cut ^= {link}
        elif fault == 2:
            self.cut = {frozenset((name, node)) for node in self.group.nodes if node != name}
        elif fault == 3:  # kill and restart: a primary comes back as a standby
            server.standby = True
        else:
            self.heal()

    def heal(self) -> None:
        self.cut.clear()
        for server in self.servers.values():
            server.up = True

    def all_stream(self) -> bool:
        leader = self.servers[self.lead.leader]
        streaming = len(list(self.standbys(self.lead.leader)))
        return not leader.standby and streaming == len(self.servers) - 1


def run_with_faults(
    count: int, seed: int, *, synchronous: bool, switchover_share: float = 0.0
) -> Simulation:
    simulation = Simulation(count, synchronous, seed)
    while not simulation.all_stream():
        simulation.tick()
    simulation.switchover_share = switchover_share
    for _ in range(150):
        simulation.tick()
        if simulation.random.random() < 0.15:
            simulation.change_faults()
    simulation.heal()
    simulation.fault_free, simulation.switchover_share = True, 0.0
    for _ in range(40):
        simulation.tick()
    return simulation


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_synchronous_failover_loses_no_commit_and_all_servers_rejoin(count: int) -> None:
    for seed in range(40):
        simulation = run_with_faults(count, seed, synchronous=True)
        assert not simulation.has_lost_commit, seed
        assert simulation.all_stream(), seed
        assert len(simulation.acknowledged) > 20, seed


@pytest.mark.parametrize("count", [2, 3, 5])
def test_switchovers_under_any_fault_lose_no_synchronous_commit(count: int) -> None:
    switchovers = 0
    for seed in range(40):
        simulation = run_with_faults(count, seed, synchronous=True, switchover_share=0.3)
        assert not simulation.has_lost_commit, seed
        assert simulation.all_stream(), seed
        switchovers += simulation.switchovers
    assert switchovers > 40


@pytest.mark.parametrize("count", [2, 3, 5])
def test_interrupted_asynchronous_switchover_loses_no_commit(count: int) -> None:
    for seed in range(60):
        simulation = Simulation(count, False, seed)
        simulation.fault_free = True
        while not simulation.all_stream():
            simulation.tick()
        simulation.switchover_share = 1.0
        while simulation.lead.switchover is None:
            simulation.tick()
        simulation.fault_free, simulation.switchover_share = False, 0.0
        for ticks in range(100):
            if simulation.lead.switchover is None:
                break
            if ticks < 30 and simulation.random.random() < 0.4:
                simulation.change_faults()
            elif ticks == 30:
                simulation.heal()
            simulation.tick()
            assert sum(not server.standby for server in simulation.servers.values()) <= 1, seed
        simulation.heal()
        simulation.fault_free = True
        for _ in range(20):
            simulation.tick()
        assert not simulation.has_lost_commit, seed
        assert simulation.all_stream(), seed


def test_asynchronous_failover_loses_commits() -> None:
    assert any(
        run_with_faults(3, seed, synchronous=False).has_lost_commit for seed in range(60)
    )
