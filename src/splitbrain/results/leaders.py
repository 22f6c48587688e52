"""Determines which nodes were leaders when each fault began.

The sources are, in order of preference: the nemesis's own query just before the fault, the
``leader`` parameter that some faults record in the history, and the role changes in
``events.jsonl``. Only the role changes cover every shard.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from msgspec.structs import asdict

from splitbrain.results.bands import Application, WordedApplication, affected_nodes, describe
from splitbrain.results.stored_result import SHARD_FIELD
from splitbrain.results.text import and_list

NO_LEADER: Final = frozenset(
    {
        "follower", "candidate", "pre_candidate", "learner", "start", "stop", "killed", "crash",
        "gone",
    }
)  # fmt: skip
"""Kinds of events that end a node's leadership."""


class _Group(NamedTuple):
    """Nodes that elect a leader. ``service`` is the prefix of kinds such as ``pd-leader``."""

    service: str
    shard: str


class _WithLeaders(WordedApplication, frozen=True, kw_only=True):
    """A fault with the leaders at its start."""

    names: tuple[str, ...]
    clause: str

    @property
    def leaders(self) -> tuple[str, ...]:
        return self.names

    @property
    def leader_clause(self) -> str:
        return self.clause


def with_leaders(
    bands: Sequence[Application], events: Sequence[Mapping[str, Any]], nodes: Sequence[str]
) -> list[Application]:
    """Set ``leaders`` and ``leader_clause`` of faults that are sorted by their start.

    They stay empty for a single node, and for a system that never reported a leader.
    """
    queried = {
        event["op"]: tuple(map(str, event["leaders"]))
        for event in events
        if event.get("kind") == "fault-leaders" and isinstance(event.get("leaders"), list)
    }
    described: list[Application] = []
    for band, by_group in zip(bands, _reported_leaders(bands, events), strict=True):
        shards = [node for group, node in by_group.items() if not group.service]
        recorded = band.parameters.get("leader")
        first_op = band.ops[0] if band.ops else None
        recorded_leaders = [recorded] if isinstance(recorded, str) else []
        leaders = queried.get(first_op, recorded_leaders) or shards
        hit = affected_nodes(band)
        subjects = hit if _is_about_nodes(band, hit, nodes) else ()
        services = {
            group.service: node
            for group, node in by_group.items()
            if group.service and node in hit
        }
        clauses = [
            f"{_subject([node], subjects)} the {name} leader" for name, node in services.items()
        ]
        if len(shards) > 1:
            leaders = shards
            count = sum(node in hit for node in shards)
            subject = "it" if len(hit) == 1 else "they"
            clauses.append(f"{subject} led {count or 'none'} of the {len(shards)} shards")
        elif leaders:
            noun = "leaders" if len(leaders) > 1 else "the leader"
            clauses.append(f"{_subject(leaders, subjects)} {noun}")
        if not clauses:
            clauses.append("the leader was unknown")
        clause = f" when {' and '.join(clauses)}" if hit else ""
        fields: dict[str, Any] = asdict(band) | {"own_wording": band.wording}
        described.append(
            _WithLeaders(**fields, names=(*leaders, *services.values()), clause=clause)
        )
    has_leaders = len(nodes) != 1 and any(band.leaders for band in described)
    return described if has_leaders else list(bands)


def _is_about_nodes(band: Application, hit: Sequence[str], nodes: Sequence[str]) -> bool:
    """Whether "it" can refer to the affected node, which must be the subject of the sentence."""
    return describe(band, nodes).startswith(and_list(hit) + " ")


def _subject(leaders: Sequence[str], hit: Sequence[str]) -> str:
    if len(leaders) > 1:
        return f"{and_list(sorted(leaders))} were"
    return "it was" if list(leaders) == list(hit) else f"{leaders[0]} was"


def _reported_leaders(
    bands: Iterable[Application], events: Iterable[Mapping[str, Any]]
) -> Iterator[Mapping[_Group, str]]:
    """Yield, for the start of each fault, the leader with the newest term in each group."""
    timed = (
        event for event in events if isinstance(event.get("time_ns"), int) and event.get("node")
    )
    pending = deque(sorted(timed, key=lambda event: event["time_ns"]))
    terms: dict[_Group, dict[str, int]] = defaultdict(dict)

    for band in bands:
        while pending and pending[0]["time_ns"] <= band.start_ns:
            event = pending.popleft()
            service, _, role = str(event.get("kind")).rpartition("-")
            group = _Group(service, str(event.get(SHARD_FIELD)))
            node = str(event["node"])
            term = event.get("term")
            if role == "leader" and (isinstance(term, int) or not service):
                terms[group][node] = term if isinstance(term, int) else 0
            elif role in NO_LEADER and event["time_ns"] < band.start_ns:
                # A change at the very start of the fault is the fault's effect, and is ignored.
                terms[group].pop(node, None)
        yield {
            group: max(reversed(by_node), key=by_node.__getitem__)
            for group, by_node in terms.items()
            if by_node
        }
        if band.is_crash and not band.missed:
            for by_node, target in product(terms.values(), band.targets):
                by_node.pop(target, None)
