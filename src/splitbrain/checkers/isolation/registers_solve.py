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

If no version order exists, the proof is a small set of cycles such that every order closes at
least one of them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import Ints, Mask, Reach, sorted_by_time
from splitbrain.checkers.isolation.cycles import SNAPSHOT, CycleEdge, graph_of, steps_of
from splitbrain.checkers.isolation.graph import PROCESS, REALTIME, RW, Edges
from splitbrain.checkers.isolation.registers import INITIAL, OutOfBudget, Registers, sessions_of
from splitbrain.checkers.isolation.registers_paths import PathFinder
from splitbrain.checkers.isolation.registers_saturation import Pairs, Spans, saturate, schedule
from splitbrain.checkers.isolation.registers_versions import (
    NEAR_PAIRS,
    Choices,
    add_chains,
    add_choices,
    choices_between,
    known_graph,
    near_choices,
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
_CONFLICTS_MAX: Final = 20_000
"""The number of solver conflicts between budget checks."""
_VISITS_MAX: Final = 1_000_000
"""The approximate number of edges that the cycle search may visit between solver calls."""
_EXPENSIVE_PRICE: Final = 1_000
"""The cost of an edge that depends on a choice or on client order. Other edges cost 1."""
_MINIMIZED_MAX: Final = 60
"""The maximum number of cycles in a proof that is minimized, which takes quadratic time."""
_TRIES_MAX: Final = 50
"""The maximum number of start edges to try when searching for a short cycle."""
_SHORTENING_VISITS_MAX: Final = 50_000
"""The number of edge visits after which no further start edge is tried."""


Reason = tuple[tuple[CycleEdge, ...], ...]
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
    reason = quick_contradiction(registers, snapshot, time, budget)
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


def quick_contradiction(
    registers: Registers, snapshot: bool, time: int, budget: Budget, *, pairs: int = NEAR_PAIRS
) -> Reason | None:
    """Like ``contradiction``, but only derives the orders of nearby writes. None proves nothing."""
    near_pairs = None if time == _REAL_TIME else pairs
    return _Search(registers, snapshot, time, budget, near_pairs=near_pairs).forced_reason()


class _Search:
    """One search for a version order.

    Args:
        time: the time order, as in ``contradiction``.
        starts: transactions that need not follow their client's earlier ones, or None to use no
            sessions.
        near_pairs: if given, compare only about this many pairs of chains, which were written at
            about the same time.
    """

    def __init__(
        self,
        registers: Registers,
        snapshot: bool,
        time: int,
        budget: Budget,
        starts: Collection[int] | None = None,
        near_pairs: int | None = None,
    ) -> None:
        self._budget = budget
        self._dependencies, self._time = SNAPSHOT if snapshot else _ANY_CYCLE, time
        builder = known_graph(registers)
        self._chains = chains = add_chains(builder, registers)
        pairs: Pairs | None = None
        choices: Choices | None = None
        sessions = None if starts is None else sessions_of(registers, starts)
        if near_pairs is not None:
            choices = near_choices(chains, builder.invoke, near_pairs)
        elif sessions is None or sessions.number.max(initial=0) >= _SESSIONS:
            choices = add_choices(
                builder, registers, chains, time, budget.bytes_max, snapshot=snapshot
            )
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
        # A step in real time costs the same, however many stops it passes.
        is_passing = (edges.kind == REALTIME) & (
            np.minimum(edges.source, edges.target) >= edges.transactions
        )
        self._price[np.append(is_passing, False)[self._graph.edge]] = 0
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
        times = graph.times
        while True:
            self._check_budget()
            round_number += 1
            active = self._active_edges(self._known_literals)
            reach = Reach(graph.size, graph.source[active], graph.target[active], times)
            if reach.cyclic:
                return False
            times = reach.position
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

    def _positions(self, edges: Ints | Mask) -> Ints:
        """Number the vertices so that none of these edges leads to a lower number."""
        graph = self._graph
        order = sorted_by_time(
            graph.size, graph.source[edges], graph.target[edges], graph.times
        )
        positions = np.full(graph.size, graph.size)
        positions[order] = np.arange(len(order))
        return positions

    @cached_property
    def _known_positions(self) -> Ints:
        return self._positions(self._active_edges(self._known_literals))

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
        """Return cycles that these choices close, preferring cycles that involve few choices.

        Known edges lead forward, so the last vertex of a cycle is left by a choice that leads back.
        It is enough to start at such edges, and to search only the vertices before them.
        """
        graph = self._graph
        active = np.flatnonzero(self._active_edges(literals))
        active = active[graph.part(active).on_cycles()]
        if not len(active):
            return []
        has_choice = (self._choice[active] > 0) & (
            self._known_literals[self._choice[active]] == 0
        )
        prices, positions = np.where(has_choice, _EXPENSIVE_PRICE, 1), self._known_positions
        paths = PathFinder(graph, active, prices, positions=positions)
        leads_back = positions[graph.source[active]] > positions[graph.target[active]]
        cycles: dict[tuple[int, ...], list[int]] = {}
        for edge in active[leads_back].tolist():
            if cycles and paths.visits > _VISITS_MAX:
                break
            if cycle := paths.cheapest_cycle(edge):
                cycles.setdefault(tuple(self._blocking_clause(cycle)), cycle)
        assert cycles, "the known edges contain a cycle that was not detected earlier"
        return list(cycles.values())

    # --- the proof ----------------------------------------------------------------------------------

    def _known_cycle(self) -> list[int]:
        """Return a short cycle that follows from the known edges."""
        graph = self._graph
        active = np.flatnonzero(self._active_edges(self._known_literals))
        active = active[graph.part(active).on_cycles()]
        paths = PathFinder(graph, active, self._price[active])
        order = np.argsort(self._round[self._choice[active]], kind="stable")
        start_edges = active[order[:_TRIES_MAX]].tolist()
        if len(active) > _TRIES_MAX:
            # The edge that leads farthest back in time usually belongs to the stale read.
            age = graph.times[graph.source[active]] - graph.times[graph.target[active]]
            start_edges.insert(0, int(active[age.argmax()]))
        best = paths.cheapest_cycle(start_edges[0])
        assert best is not None
        for edge in start_edges[1:]:
            if paths.visits > _SHORTENING_VISITS_MAX:
                break
            limit = int(self._price[best].sum() - self._price[edge])
            best = paths.cheapest_cycle(edge, limit=limit) or best
        return best

    def _proof(self, cycles: list[list[int]]) -> Reason:
        """Extend the cycles with those that justify the derived orders, and minimize the set."""
        paths: PathFinder | None = None
        explained = {0}
        for cycle in cycles:  # the list grows during the loop
            for literal in {int(self._literal[edge]) for edge in cycle} - explained:
                if self._known_literals[abs(literal)] == literal:
                    self._check_budget()
                    explained.add(literal)
                    paths = paths or self._derivation_paths()
                    cycles.append(self._refutation(-literal, paths))
        clauses = [
            sorted({-int(self._literal[edge]) for edge in cycle} - {0}) for cycle in cycles
        ]
        return tuple(self._steps_of(cycles[index]) for index in _minimal_core(clauses))

    def _derivation_paths(self) -> PathFinder:
        """Return a path finder for the edges from which orders were derived."""
        active = np.flatnonzero(self._active_edges(self._known_literals))
        rounds = self._round[self._choice[active]]
        is_used = rounds < self._round.max()
        active, rounds = active[is_used], rounds[is_used]
        prices, positions = self._price[active], self._positions(active)
        return PathFinder(self._graph, active, prices, rounds=rounds, positions=positions)

    def _refutation(self, literal: int, paths: PathFinder) -> list[int]:
        """Return the cycle that ruled out a literal when its negation was derived."""
        round_number = int(self._round[abs(literal)])
        candidates = []
        for edge in np.flatnonzero(self._literal == literal).tolist():
            cycle = paths.cheapest_cycle(edge, round_number)
            if cycle is not None:
                candidates.append((int(self._price[cycle].sum()), cycle))
        return min(candidates)[1]

    def _steps_of(self, cycle: list[int]) -> tuple[CycleEdge, ...]:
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
    """Return the indexes of an unsatisfiable subset of the clauses, which is minimal if small."""
    core = _unsat_core(clauses)
    if len(core) > _MINIMIZED_MAX:
        return core
    for index in sorted(core, key=lambda index: -len(clauses[index])):
        others = [other for other in core if other != index]
        smaller_core = _unsat_core([clauses[other] for other in others])
        if smaller_core:
            core = [others[other] for other in smaller_core]
    return core
