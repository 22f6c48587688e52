"""The hierarchy of isolation levels, and the anomalies that each level forbids.

The names follow Adya, Cerone and Elle. A ``strong-session`` level also forbids cycles that involve
the order of one client's transactions, and a ``strong`` level also forbids cycles that involve real
time. A client is guaranteed to see its own writes only at ``strong-session-read-atomic`` and above.

    >>> sorted(ruled_out({"G1b"}) & {"read-uncommitted", "read-committed", "serializable"})
    ['read-committed', 'serializable']
    >>> level_of("strict-serializable"), level_of("Read Committed")
    ('strong-serializable', 'read-committed')
    >>> level_of(":PL-SI"), level_of("strong-session-PL-2")
    ('snapshot-isolation', 'strong-session-read-committed')
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from splitbrain.errors import UnknownName

STRONGEST: Final = "strong-serializable"

_BELOW: Final[Mapping[str, tuple[str, ...]]] = {
    "read-uncommitted": (),
    "read-committed": ("read-uncommitted",),
    "monotonic-atomic-view": ("read-committed",),
    "read-atomic": ("monotonic-atomic-view",),
    "causal": ("read-atomic",),
    "cursor-stability": ("read-committed",),
    "update-atomic": ("read-atomic", "cursor-stability"),
    "consistent-view": ("cursor-stability", "monotonic-atomic-view"),
    "repeatable-read": ("cursor-stability", "monotonic-atomic-view"),
    "prefix": ("causal",),
    "parallel-snapshot-isolation": ("causal", "update-atomic", "consistent-view"),
    "snapshot-isolation": ("parallel-snapshot-isolation", "prefix"),
    "serializable": ("repeatable-read", "snapshot-isolation"),
    "strong-session-read-uncommitted": ("read-uncommitted",),
    "strong-session-read-committed": ("read-committed", "strong-session-read-uncommitted"),
    "strong-session-monotonic-atomic-view": (
        "monotonic-atomic-view",
        "strong-session-read-committed",
    ),
    "strong-session-read-atomic": ("read-atomic", "strong-session-monotonic-atomic-view"),
    "strong-session-causal": ("causal", "strong-session-read-atomic"),
    "strong-session-snapshot-isolation": ("snapshot-isolation", "strong-session-causal"),
    "strong-session-serializable": ("serializable", "strong-session-snapshot-isolation"),
    "strong-read-uncommitted": ("strong-session-read-uncommitted",),
    "strong-read-committed": ("strong-session-read-committed", "strong-read-uncommitted"),
    "strong-snapshot-isolation": ("strong-session-snapshot-isolation", "strong-read-committed"),
    "strong-serializable": ("strong-session-serializable", "strong-snapshot-isolation"),
}
"""The levels directly below each level."""

LEVELS: Final = tuple(_BELOW)

_ALIASES: Final[Mapping[str, str]] = {
    "strict-serializable": STRONGEST,
    "strict": STRONGEST,
    "strict-serializability": STRONGEST,
    "serializability": "serializable",
    "si": "snapshot-isolation",
    "psi": "parallel-snapshot-isolation",
    # Adya's names, and Elle's variants of them.
    "pl-1": "read-uncommitted",
    "pl-2": "read-committed",
    "pl-cs": "cursor-stability",
    "pl-2+": "consistent-view",
    "pl-2.99": "repeatable-read",
    "pl-si": "snapshot-isolation",
    "pl-3": "serializable",
    "pl-ss": STRONGEST,
    "strong-session-pl-1": "strong-session-read-uncommitted",
    "strong-session-pl-2": "strong-session-read-committed",
    "strong-pl-1": "strong-read-uncommitted",
    "strong-pl-2": "strong-read-committed",
    # Elle's other names. Clients cannot distinguish the three kinds of serializability, because the
    # checkers accept any version order that explains the reads.
    "causal-cerone": "causal",
    "rola": "update-atomic",
    "conflict-serializable": "serializable",
    "view-serializable": "serializable",
    "1sr": "serializable",
    "session-serializable": "strong-session-serializable",
}

_NEAREST: Final[Mapping[str, tuple[str | None, str]]] = {
    name: (below, above)
    for names, below, above in (
        ("pl-2l monotonic-view", "read-committed", "consistent-view"),
        ("pl-msr monotonic-snapshot-read", "read-committed", "snapshot-isolation"),
        ("pl-fcv forward-consistent-view", "consistent-view", "snapshot-isolation"),
        ("pl-3u update-serializable", "consistent-view", "serializable"),
        ("read-your-writes", None, "strong-session-read-atomic"),
        ("monotonic-reads monotonic-writes", None, "strong-session-causal"),
        ("pram writes-follow-reads", None, "strong-session-causal"),
        ("sequential", None, "strong-session-serializable"),
        ("linearizable", None, STRONGEST),
    )
    for name in names.split()
}
"""The nearest weaker and stronger level for each of Elle's models that is not one of the levels.

The models without a weaker level are defined for single operations instead of transactions.
"""

CYCLE_KINDS: Final = ("G0", "G1c", "G-single", "G2-item")
CYCLES: Final[Mapping[tuple[int, int], str]] = {
    (0, 0): "read-uncommitted",
    (1, 0): "read-committed",
    (2, 0): "snapshot-isolation",
    (3, 0): "repeatable-read",
    (0, 1): "strong-session-read-uncommitted",
    (1, 1): "strong-session-read-committed",
    (2, 1): "strong-session-snapshot-isolation",
    (3, 1): "strong-session-serializable",
    (0, 2): "strong-read-uncommitted",
    (1, 2): "strong-read-committed",
    (2, 2): "strong-snapshot-isolation",
    (3, 2): STRONGEST,
}
"""The weakest level that forbids each kind of cycle. ``cycles`` defines the two numbers."""

DECIDED: Final = frozenset({*CYCLES.values(), "serializable"})
"""Levels that hold if and only if the history has none of the anomalies that they forbid."""

VIEWS: Final = (
    "monotonic-atomic-view",
    "read-atomic",
    "causal",
    "update-atomic",
    "cursor-stability",
    "consistent-view",
    "prefix",
    "parallel-snapshot-isolation",
)
"""Levels below snapshot isolation that forbid only some cycles of a kind."""

SESSIONS: Final = ("strong-session-read-atomic", "strong-session-causal")
"""Levels that forbid only some cycles of a kind, and that also include client order."""

TIME_SUFFIXES: Final = ("", "-process", "-realtime")
"""The suffix of the anomaly kind for each time order, numbered as in ``cycles``."""

FORBIDS: Final[Mapping[str, tuple[str, ...]]] = {
    **{
        f"{kind}{suffix}": (CYCLES[dependencies, time],)
        for dependencies, kind in enumerate(CYCLE_KINDS)
        for time, suffix in enumerate(TIME_SUFFIXES)
    },
    **{
        f"G-nonadjacent{suffix}": (CYCLES[2, time],)
        for time, suffix in enumerate(TIME_SUFFIXES)
    },
    "G-single": ("consistent-view", "repeatable-read"),
    "G-nonadjacent": ("snapshot-isolation", "repeatable-read"),
    # Cycles with a predicate anti-dependency. Repeatable read allows all of them.
    **{
        f"{kind}-predicate{suffix}": (CYCLES[2, time],)
        for kind in ("G-single", "G-nonadjacent")
        for time, suffix in enumerate(TIME_SUFFIXES)
    },
    "G-single-predicate": ("consistent-view",),
    "G2": ("serializable",),
    "G2-process": (CYCLES[3, 1],),
    "G2-realtime": (CYCLES[3, 2],),
    "PMP": ("read-atomic",),
    "predicate-mismatch": ("read-committed",),
    "duplicate-elements": ("read-uncommitted",),
    "garbage-read": ("read-committed",),
    "G1a": ("read-committed",),
    "G1b": ("read-committed",),
    "incompatible-order": ("read-committed",),
    "dirty-update": ("read-committed",),
    "future-read": ("read-committed",),
    "internal": ("read-atomic",),
    "lost-update": ("cursor-stability",),
    "cyclic-versions": ("read-uncommitted",),
    "G-monotonic": ("monotonic-atomic-view",),
    "G-monotonic-process": ("strong-session-monotonic-atomic-view",),
    "fractured-read": ("read-atomic",),
    "fractured-read-process": ("strong-session-read-atomic",),
    "causality-violation": ("causal",),
    "causality-violation-process": ("strong-session-causal",),
}
"""The weakest levels that forbid each kind of anomaly."""

_SYMPTOMS: Final[Mapping[str, tuple[str, ...]]] = {
    "read-skew": FORBIDS["G-single"],
    "mixed-snapshots": (*FORBIDS["fractured-read"], *FORBIDS["G-single"]),
    "long-fork": (*FORBIDS["G-nonadjacent"], "prefix"),
    "write-skew": FORBIDS["G2-item"],
    "stale-read": FORBIDS["G-single-realtime"],
}
"""The anomalies that workloads detect by an invariant, in terms of the kinds that they imply."""


def allows(level: str | None, kind: str) -> bool:
    """Return whether a level allows a kind of anomaly. A level of None allows nothing.

    >>> allows("snapshot-isolation", "write-skew"), allows("repeatable-read", "write-skew")
    (True, False)

    Raises:
        UnknownName: the level does not exist.
    """
    forbidding = _SYMPTOMS.get(kind) or FORBIDS[kind]
    return level is not None and weaker(level_of(level)).isdisjoint(forbidding)


def predicate_kind(kind: str) -> str:
    """Return the kind of a cycle with the same pattern of edges that has a predicate anti-dependency.

    >>> predicate_kind("G2-item"), predicate_kind("G-single-realtime")
    ('G2', 'G-single-predicate-realtime')
    """
    for pattern in ("G-single", "G-nonadjacent"):
        kind = kind.replace(pattern, f"{pattern}-predicate")
    return kind.replace("G2-item", "G2")


class UnsupportedLevel(UnknownName):
    """A consistency model of Elle does not correspond to any level."""

    def __init__(self, name: str, below: str | None, above: str) -> None:
        super().__init__("level", name, ())
        if below is None:
            message = (
                f"level {name!r} describes single operations, not transactions; check {above}, "
                "which is the nearest stronger isolation level"
            )
        else:
            message = (
                f"level {name!r} is not supported; check the nearest weaker level, {below}, or "
                f"the nearest stronger level, {above}"
            )
        self.args = (message,)


def _normalized(name: str) -> str:
    return name.strip().removeprefix(":").lower().replace(" ", "-").replace("_", "-")


def with_canonical_name(name: str) -> str:
    """Return the canonical name of a level. The name of any other guarantee is unchanged."""
    canonical = _normalized(name)
    canonical = _ALIASES.get(canonical, canonical)
    return canonical if canonical in _BELOW else name


def level_of(name: str) -> str:
    """Return the canonical name of a level.

    Raises:
        UnknownName: the level does not exist.
    """
    canonical = with_canonical_name(name)
    if _normalized(name) in _NEAREST:
        raise UnsupportedLevel(name, *_NEAREST[_normalized(name)])
    if canonical not in _BELOW:
        raise UnknownName("level", name, (*LEVELS, "strict-serializable"))
    return canonical


def weaker(level: str) -> frozenset[str]:
    """Return the level and all levels that it implies."""
    return _WEAKER[level]


_WEAKER: Final[dict[str, frozenset[str]]] = {}
for _level, _below in _BELOW.items():  # each level is listed after the weaker ones
    _WEAKER[_level] = frozenset({_level}).union(*map(weaker, _below))


def stronger(levels: Collection[str]) -> frozenset[str]:
    """Return the given levels and all levels that imply one of them."""
    return frozenset(level for level in LEVELS if not _WEAKER[level].isdisjoint(levels))


def ruled_out(kinds: Iterable[str]) -> frozenset[str]:
    """Return the levels that anomalies of the given kinds violate."""
    return stronger({level for kind in kinds for level in FORBIDS[kind]})


def weakest(levels: Collection[str]) -> tuple[str, ...]:
    """Return the minimal levels among those given."""
    return tuple(level for level in LEVELS if _WEAKER[level] & set(levels) == {level})


def strongest(levels: Collection[str]) -> tuple[str, ...]:
    """Return the maximal levels among those given."""
    return tuple(
        level
        for level in LEVELS
        if level in levels and stronger([level]).intersection(levels) == {level}
    )
