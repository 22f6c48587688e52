"""Searches for a version order that makes a register history serializable or snapshot-isolated.

If each key has a single chain of versions, all dependencies are known, and one cycle search decides
the level. If a key has several chains, any two of them must be ordered one entirely before the
other. Their order is determined in three stages:

1. An order is derived if the opposite one would close a cycle with known edges. This can imply
   further orders. When client order applies, ``registers_saturation`` does this without comparing
   every pair.
2. The remaining orders are guessed from a plausible execution order (``schedule``).
3. A SAT solver starts from that guess, and learns a clause from each cycle that its solutions
   close.

The search assumes client order even for levels that do not require it, because it usually holds and
leaves far fewer orders open. If a contradiction depends on client order, the assumption is dropped
for the transactions involved and the search restarts.

If no version order exists, the proof is a minimal set of cycles such that every order closes at
least one of them.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import Ints, Mask, Reach, rows, spread
from splitbrain.checkers.isolation.cycles import SNAPSHOT, Graph, Step, graph_of, steps_of
from splitbrain.checkers.isolation.graph import PROCESS, REALTIME, RW, Edges
from splitbrain.checkers.isolation.registers import INITIAL, OutOfBudget, Registers, sessions_of
from splitbrain.checkers.isolation.registers_saturation import Pairs, Spans, saturate, schedule
from splitbrain.checkers.isolation.registers_versions import (
    Choices,
    add_chains,
    add_choices,
    choices_between,
    known_graph,
)

_ANY_CYCLE: Final = 3
"""The dependency kind for serializability, as defined in ``cycles``."""
_CLIENT_ORDER: Final = 1
_REAL_TIME: Final = 2
"""Time orders, as defined in ``cycles``."""
_RESTARTS_MAX: Final = 8
"""The number of restarts after which client order is dropped for all transactions."""
_SESSIONS: Final = 500
"""With at least this many sessions, every pair of chains is compared."""
_NEAR_CHAINS: Final = 4
"""The number of following chains that a chain is compared with to find a contradiction early."""
_CONFLICTS_MAX: Final = 20_000
"""The number of solver conflicts between budget checks."""
_VISITS_MAX: Final = 1_000_000
"""The approximate number of edges that the cycle search may visit between solver calls."""
_EXPENSIVE_PRICE: Final = 1_000
"""The cost of an edge that depends on a choice or on client order. Other edges cost 1."""
_TRIES_MAX: Final = 50
"""The maximum number of start edges to try when searching for a short cycle."""


Reason = tuple[tuple[Step, ...], ...]
"""A set of cycles such that every version order closes at least one of them."""


def contradiction(
    registers: Registers,
    snapshot: bool,
    time: int,
    budget: Budget,
    *,
    starts: Collection[int] = (),
) -> Reason | None:
    """Return a proof that no valid version order exists, or None if one does.

    Args:
        registers: the transactions. They must have no single-read anomalies, and their reads alone
            must not form a cycle.
        snapshot: whether to check snapshot isolation instead of serializability.
        time: the time order to respect: 0 for none, 1 for client order, 2 for real time.
        starts: transactions known not to follow their client's earlier ones, for levels that allow
            this. It is only an optimization.

    Raises:
        OutOfBudget: the time or memory budget ran out.
    """
    if time == _REAL_TIME:
        return _Search(registers, snapshot, time, budget).reason()
    if time == _CLIENT_ORDER:
        return _Search(registers, snapshot, time, budget, starts=()).reason()
    reason = _Search(registers, snapshot, time, budget, near=True).forced_reason()
    if reason is not None:
        return reason
    # Most transactions follow client order even if the level does not require it.
    session_starts = {*starts}
    for _ in range(_RESTARTS_MAX):
        reason = _Search(
            registers, snapshot, _CLIENT_ORDER, budget, starts=session_starts
        ).reason()
        if reason is None:
            return None
        reordered = {step.target for cycle in reason for step in cycle if step.kind == PROCESS}
        if not reordered:
            return reason
        session_starts |= reordered
    return _Search(registers, snapshot, time, budget).reason()


class _Search:
    """One search for a version order.

    Args:
        time: the time order, as in ``contradiction``.
        starts: transactions that need not follow their client's earlier ones, or None to use no
            sessions.
        near: whether to compare only chains that were written at about the same time.
    """

    def __init__(
        self,
        registers: Registers,
        snapshot: bool,
        time: int,
        budget: Budget,
        starts: Collection[int] | None = None,
        near: bool = False,
    ) -> None:
        self._budget = budget
        self._dependencies, self._time = SNAPSHOT if snapshot else _ANY_CYCLE, time
        builder = known_graph(registers)
        self._chains = chains = add_chains(builder, registers)
        pairs: Pairs | None = None
        choices: Choices | None = None
        sessions = None if starts is None else sessions_of(registers, starts)
        if near:
            first = np.arange(1, len(chains.key) + 1)
            end = np.searchsorted(chains.key, chains.key, side="right")
            end = np.minimum(end, first + _NEAR_CHAINS)
            choices = choices_between(chains, *spread(first, end))
        elif sessions is None or sessions.number.max(initial=0) >= _SESSIONS:
            choices = add_choices(builder, registers, chains, time, budget.bytes_max)
        edges = builder.edges(registers.keys)
        if starts:  # drop their client-order edges
            starts_session = np.isin(edges.target, np.fromiter(starts, np.int64))
            edges = edges.part((edges.kind != PROCESS) | ~starts_session)
        if choices is None:
            assert sessions is not None
            graph = graph_of(edges, self._dependencies, time)
            ends, spans = (graph.source, graph.target), self._spans(edges)
            pairs = saturate(graph.size, ends, spans, sessions, budget)
            choices = choices_between(chains, pairs.first, pairs.second)
        self._is_saturated = pairs is not None and not pairs.cyclic
        """Whether all consequences of the known edges were derived without a contradiction."""
        literals = np.concatenate((np.zeros(len(edges.source), np.int64), choices.literal, [0]))
        self._choices = choices
        edges = edges.plus(choices.source, choices.target, choices.kind, choices.key)
        self._edges = edges
        self._graph = graph_of(edges, self._dependencies, time)
        self._literal: Ints = literals[self._graph.edge]
        self._choice = np.abs(self._literal)
        is_expensive = (self._choice > 0) | (
            np.append(edges.kind, 0)[self._graph.edge] == PROCESS
        )
        self._price: Ints = np.where(is_expensive, _EXPENSIVE_PRICE, 1)
        self._round: Ints = np.zeros(len(choices.first), np.int64)
        """The round in which each choice was derived, or 0."""
        if pairs is not None:
            self._round[1:] = pairs.turn
        self._known_literals: Ints = np.where(self._round > 0, np.arange(len(choices.first)), 0)
        """The literal that holds for each choice, or 0."""

    def _spans(self, edges: Edges) -> Spans:
        """Return the vertices at which the chains begin and end in the graph of these edges."""
        chains = self._chains
        commit = edges.size if self._dependencies == SNAPSHOT else 0
        return Spans(
            key=chains.key,
            begun=chains.first,
            written=chains.last + commit,
            visible=chains.first + commit,
            read=chains.end,
        )

    def reason(self) -> Reason | None:
        """Return a proof that no valid order exists, or None if one does."""
        reason = self.forced_reason()
        if reason is not None:
            return reason
        cycles = self._solve()
        return None if cycles is None else self._proof(cycles)

    def forced_reason(self) -> Reason | None:
        """Return a proof that no valid order exists, if one follows from the known edges alone."""
        if self._is_saturated or self._derive_orders():
            return None
        return self._proof([self._known_cycle()])

    def _check_budget(self) -> None:
        if self._budget.exceeded():
            raise OutOfBudget

    # --- orders that follow from known edges --------------------------------------------------------

    def _derive_orders(self) -> bool:
        """Derive orders from the known edges. Return False if they contradict each other."""
        graph, round_number = self._graph, 0
        while True:
            self._check_budget()
            round_number += 1
            active = self._active_edges(self._known_literals)
            reach = Reach(graph.size, graph.source[active], graph.target[active])
            if reach.cyclic:
                return False
            undecided = np.flatnonzero(
                (self._choice > 0) & (self._known_literals[self._choice] == 0)
            )
            refuted = self._literal[
                undecided[reach.before(graph.target[undecided], graph.source[undecided])]
            ]
            if not len(refuted):
                return True
            self._known_literals[np.abs(refuted)] = -refuted
            self._round[np.abs(refuted)] = round_number

    def _active_edges(self, literals: Ints) -> Mask:
        """Return a mask of the edges that exist under these choices."""
        active: Mask = literals[self._choice] == self._literal
        return active

    # --- the remaining orders -----------------------------------------------------------------------

    def _scheduled_literals(self) -> Ints:
        """Return, for each choice, the literal that holds in a plausible execution order."""
        graph, choices, spans = self._graph, self._choices, self._spans(self._edges)
        if self._time == _REAL_TIME:  # real time gives nearly the same order at no cost
            positions = graph.times[spans.begun] + graph.times[spans.written]
        else:
            active = self._active_edges(self._known_literals)
            edges = graph.source[active], graph.target[active]
            positions = schedule(graph.size, edges, graph.times, spans)[spans.visible]
        literals: Ints = np.arange(len(choices.first))
        literals[1:][positions[choices.first[1:]] > positions[choices.second[1:]]] *= -1
        return np.where(self._known_literals != 0, self._known_literals, literals)

    def _solve(self) -> list[list[int]] | None:
        """Return cycles (as edge indexes) that rule out every order, or None if an order is valid."""
        from pysat.solvers import Solver

        literals = self._known_literals.copy()
        if (literals[1:] == 0).any():
            literals = self._scheduled_literals()
        cycles: list[list[int]] = []
        clauses: list[list[int]] = []
        with Solver(name="glucose4") as solver:
            solver.set_phases(literals[self._known_literals == 0][1:].tolist())
            while new_cycles := self._closed_cycles(literals):
                cycles += new_cycles
                for cycle in new_cycles:
                    clauses.append(self._blocking_clause(cycle))
                    solver.add_clause(clauses[-1])
                is_satisfiable = None
                while is_satisfiable is None:
                    self._check_budget()
                    solver.conf_budget(_CONFLICTS_MAX)
                    is_satisfiable = solver.solve_limited()
                if not is_satisfiable:
                    return [cycles[index] for index in _unsat_core(clauses)]
                model = np.array(solver.get_model(), np.int64)
                model = model[self._known_literals[np.abs(model)] == 0]
                literals[np.abs(model)] = model
        return None

    def _blocking_clause(self, cycle: Iterable[int]) -> list[int]:
        """Return the clause that forbids a cycle."""
        literals = {int(self._literal[edge]) for edge in cycle}
        return [
            -literal
            for literal in sorted(literals)
            if literal and not self._known_literals[abs(literal)]
        ]

    def _closed_cycles(self, literals: Ints) -> list[list[int]]:
        """Return cycles that these choices close, preferring cycles that involve few choices."""
        graph = self._graph
        active = np.flatnonzero(self._active_edges(literals))
        active = active[graph.part(active).on_cycles()]
        if not len(active):
            return []
        has_choice = (self._choice[active] > 0) & (
            self._known_literals[self._choice[active]] == 0
        )
        paths = _PathFinder(graph, active, np.where(has_choice, _EXPENSIVE_PRICE, 1))
        cycles: dict[tuple[int, ...], list[int]] = {}
        for edge in active[has_choice].tolist():
            if cycles and paths.visits > _VISITS_MAX:
                break
            path = paths.cheapest_path(int(graph.target[edge]), int(graph.source[edge]))
            assert path is not None  # both endpoints are in the same component
            cycle = [edge, *path]
            cycles.setdefault(tuple(self._blocking_clause(cycle)), cycle)
        assert cycles, "the known edges contain a cycle that was not detected earlier"
        return list(cycles.values())

    # --- the proof
    # ----------------------------------------------------------------------------------

    def _known_cycle(self) -> list[int]:
        """Return a short cycle that follows from the known edges."""
        graph = self._graph
        active = np.flatnonzero(self._active_edges(self._known_literals))
        active = active[graph.part(active).on_cycles()]
        paths = _PathFinder(graph, active, self._price[active])
        order = np.argsort(self._round[self._choice[active]], kind="stable")
        cycles = []
        for edge in active[order].tolist()[:_TRIES_MAX]:
            path = paths.cheapest_path(int(graph.target[edge]), int(graph.source[edge]))
            assert path is not None
            cycles.append([edge, *path])
        return min(cycles, key=lambda cycle: int(self._price[cycle].sum()))

    def _proof(self, cycles: list[list[int]]) -> Reason:
        """Extend the cycles with those that justify the derived orders, and minimize the set."""
        active = np.flatnonzero(self._active_edges(self._known_literals))
        rounds = self._round[self._choice[active]]
        paths = _PathFinder(self._graph, active, self._price[active], rounds)
        explained = {0}
        for cycle in cycles:  # the list grows during the loop
            for literal in {int(self._literal[edge]) for edge in cycle} - explained:
                if self._known_literals[abs(literal)] == literal:
                    explained.add(literal)
                    cycles.append(self._refutation(-literal, paths))
        clauses = [
            sorted({-int(self._literal[edge]) for edge in cycle} - {0}) for cycle in cycles
        ]
        return tuple(self._steps_of(cycles[index]) for index in _minimal_core(clauses))

    def _refutation(self, literal: int, paths: _PathFinder) -> list[int]:
        """Return the cycle that ruled out a literal when its negation was derived."""
        graph, round_number = self._graph, int(self._round[abs(literal)])
        candidates = []
        for edge in np.flatnonzero(self._literal == literal).tolist():
            path = paths.cheapest_path(
                int(graph.target[edge]), int(graph.source[edge]), round_number
            )
            if path is not None:
                price = int(self._price[path].sum())
                candidates.append((price, [edge, *path]))
        return min(candidates)[1]

    def _steps_of(self, cycle: list[int]) -> tuple[Step, ...]:
        """Return the steps of a cycle, each with the version order that it depends on."""
        edges, choices, chains = self._edges, self._choices, self._chains
        columns = self._graph.edge[cycle].tolist(), self._literal[cycle].tolist()
        literals = dict(zip(*columns, strict=True))
        steps = []
        for step, step_edges in steps_of(edges, literals):
            choice = next(
                (literals[edge] for edge in reversed(step_edges) if literals[edge]), 0
            )
            timed = step.kind == RW and bool((edges.kind[step_edges] == REALTIME).any())
            order = INITIAL, INITIAL
            if choice:
                pair = int(choices.first[abs(choice)]), int(choices.second[abs(choice)])
                first, second = pair if choice > 0 else pair[::-1]
                order = int(chains.last[first]), int(chains.first[second])
            steps.append(msgspec.structs.replace(step, choice=choice, order=order, timed=timed))
        return tuple(steps)


class _PathFinder:
    """Finds cheapest paths in a subset of a graph's edges.

    Args:
        edges: the indexes of the edges.
        rounds: the round in which each edge was derived.
    """

    def __init__(
        self, graph: Graph, edges: Ints, prices: Ints, rounds: Ints | None = None
    ) -> None:
        self._begins, order = rows(graph.size, graph.source[edges])
        self._targets: list[int] = graph.target[edges][order].tolist()
        self._edge: list[int] = edges[order].tolist()
        self._price: list[int] = prices[order].tolist()
        self._round = [0] * len(edges) if rounds is None else rounds[order].tolist()
        self.visits = 0

    def cheapest_path(self, start: int, goal: int, round_number: int = 1) -> list[int] | None:
        """Return a cheapest path as edge indexes, using edges derived before ``round_number``."""
        cost = {start: 0}
        edge_to: dict[int, tuple[int, int]] = {}
        queue = [(0, start)]
        while queue:
            vertex_cost, vertex = heapq.heappop(queue)
            if vertex == goal:
                path = []
                while vertex != start:
                    edge, vertex = edge_to[vertex]
                    path.append(edge)
                return path[::-1]
            if vertex_cost > cost[vertex]:
                continue
            low, high = self._begins[vertex], self._begins[vertex + 1]
            self.visits += high - low
            for index in range(low, high):
                target, target_cost = self._targets[index], vertex_cost + self._price[index]
                if self._round[index] < round_number and target_cost < cost.get(
                    target, target_cost + 1
                ):
                    cost[target], edge_to[target] = target_cost, (self._edge[index], vertex)
                    heapq.heappush(queue, (target_cost, target))
        return None


def _unsat_core(clauses: list[list[int]]) -> list[int]:
    """Return the indexes of an unsatisfiable subset of the clauses."""
    from pysat.solvers import Solver

    literal_max = max((abs(literal) for clause in clauses for literal in clause), default=0)
    with Solver(name="cadical195") as solver:
        for number, clause in enumerate(clauses, start=literal_max + 1):
            solver.add_clause([*clause, -number])
        solver.solve(assumptions=[*range(literal_max + 1, literal_max + 1 + len(clauses))])
        return sorted(literal - literal_max - 1 for literal in solver.get_core() or ())


def _minimal_core(clauses: list[list[int]]) -> list[int]:
    """Return the indexes of a minimal unsatisfiable subset of the clauses."""
    core = _unsat_core(clauses)
    for index in sorted(core, key=lambda index: -len(clauses[index])):
        others = [other for other in core if other != index]
        smaller_core = _unsat_core([clauses[other] for other in others])
        if smaller_core:
            core = [others[other] for other in smaller_core]
    return core
