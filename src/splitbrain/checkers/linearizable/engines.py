"""Choose the engine that decides the calls of one key.

``auto`` uses the first engine that applies:

1. ``zones`` for a register, if each value that is read has one origin (also see ``chains``);
2. ``distinct`` for a queue, stack, set, lock or multi-register, if few elements were inserted twice;
3. ``sums`` for a counter of integers;
4. ``jit`` for the register family, after a short attempt by ``depth_first``;
5. ``wgl`` for any other model.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.depth_first import check_depth_first
from splitbrain.checkers.linearizable.jit import check_jit, jit_applies
from splitbrain.checkers.linearizable.model import (
    Model,
)
from splitbrain.checkers.linearizable.prepare import Calls, Outcome
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import check_zones, zones_apply
from splitbrain.checkers.verdict import (
    UNKNOWN,
)
from splitbrain.errors import RequestError

SEARCHES: Final[Mapping[str, Callable[..., Outcome]]] = {
    "jit": check_jit,
    "wgl": check_wgl,
    "reference": check_reference,
}
ENGINES: Final = ("auto", "zones", "distinct", "sums", *SEARCHES)
_FEW_TRANSACTIONS: Final = 200


def decide(
    calls: Calls, model: Model, engine: str, budget: Budget, steps_max: int | None = None
) -> Outcome:
    """Decide the calls of one key with the given engine.  ``auto`` uses the first that applies.

    Raises:
        RequestError: the requested engine does not apply to these calls.
    """
    if engine in ("auto", "zones"):
        search = partial(
            _search, model=model, engine=engine, budget=budget, steps_max=steps_max
        )
        if zones_apply(calls, model):
            return check_zones(calls, model)
        # Imported here so that checks of plain registers start faster.
        from splitbrain.checkers.linearizable.chains import check_chains

        zones = check_chains(calls, model, search if engine == "auto" else None)
        if zones is not None:
            return zones
    if engine == "zones":
        raise RequestError(
            "the zones engine cannot check this history: it needs a register, and each value "
            "that is read must identify the updates that produced it. Use --engine auto"
        )
    if engine in ("auto", "distinct"):
        distinct = try_distinct(calls, model, budget, steps_max)
        if distinct is not None and (distinct.verdict != UNKNOWN or engine == "distinct"):
            return distinct
    if engine == "distinct":
        raise RequestError(
            "the distinct engine cannot decide this history: it needs an initially empty "
            "queue, stack, set or lock with few repeated elements and few timeouts. Use "
            "--engine auto"
        )
    if engine in ("auto", "sums"):
        sums = _try_sums(calls, model, budget, steps_max)
        if sums is not None:
            return sums
    if engine == "sums":
        raise RequestError(
            "the sums engine cannot decide this history: it needs the counter model, with "
            "integers only. Use --engine auto"
        )
    return _search(calls, model, engine, budget, steps_max)


def _search(
    calls: Calls, model: Model, engine: str, budget: Budget, steps_max: int | None
) -> Outcome:
    register = jit_applies(model)
    if engine == "jit" and not register:
        raise RequestError(
            f"the jit engine does not support the {model.name} model. Use --engine auto"
        )
    if engine == "auto":
        engine = "jit" if register else "wgl"
        search: Callable[..., Outcome] = check_depth_first if register else check_wgl
    else:
        search = SEARCHES[engine]
    try:
        return search(calls, model, budget, steps_max)
    except OverflowError:  # too many identical indeterminate calls
        return Outcome(verdict=UNKNOWN, engine=engine, why="memory")


def try_distinct(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None
) -> Outcome | None:
    """Return the outcome of the distinct engine, or None if it does not apply."""
    if model.family in (None, "register"):
        return None
    # Imported here so that register checks start faster.
    if model.family == "multi-register":
        if steps_max is not None and len(calls) <= _FEW_TRANSACTIONS:
            return None  # a short search is cheaper, and gives a better explanation
        from splitbrain.checkers.linearizable.distinct.transactions import check_transactions

        return check_transactions(calls, model, budget)
    from splitbrain.checkers.linearizable.distinct import check_distinct

    return check_distinct(calls, model, budget, steps_max)


def _try_sums(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None
) -> Outcome | None:
    if model.name != "counter":
        return None
    # Imported here so that other checks start faster.
    from splitbrain.checkers.linearizable.sums import check_sums

    return check_sums(calls, model, budget, steps_max)
