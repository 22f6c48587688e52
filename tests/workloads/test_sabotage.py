"""No workload calls a damaged run valid, unless its guarantee allows the damage.

Every bundled workload is tested with every kind of damage. ``is_allowed`` lists the exceptions.
"""

import math

import pytest
from msgspec.structs import replace

from splitbrain.checkers.observations import unchecked
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Unsupported
from splitbrain.harness.generator import limit
from splitbrain.runner import catalog as catalogs
from tests.runs import run_in_memory
from tests.workloads.sabotaged_store import SECONDS, Store

CATALOG = catalogs.builtin()
STRICT = "strong-serializable"
EVENTUAL = ("broadcast", "g-counter", "g-set", "kafka", "pn-counter")


def is_allowed(name, variant, damage):
    may_be_stale = variant in ("serializable", "eventual") or name in EVENTUAL
    overwrites = name in ("register", "snapshot-reads", "write-skew")
    return (
        (damage == "old" and may_be_stale)
        # A repeated overwrite looks like a stale read.
        or (damage == "twice" and may_be_stale and overwrites)
        # Independent replicas may let an earlier write win.
        or (damage == "lose-early" and variant == "eventual")
        # This damage only rejects operations or skips IDs.
        or (damage in ("twice", "old") and name in ("lock", "unique-ids"))
    )


def run(name, variant, damage=None):
    def workload(spec):
        made = CATALOG.workloads[name](spec)
        if made.extension == "front-end":  # the front ends need minitikv, so bypass them
            made = replace(made, client=CATALOG.workloads["append"](spec).client)
        if damage == "no-final-reads" and made.final_generator is not None:
            made = replace(made, final_generator=limit(0, made.final_generator))
        return made

    store = Store(
        "serializable" if variant == "serializable" else STRICT,
        timestamps=variant == "timestamps",
        native=[name] if variant == "native" else [],
        damage=damage,
    )
    catalog = replace(CATALOG, systems={"store": lambda: store}, workloads={name: workload})
    spec = TestSpec(
        workload=name,
        system="store",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        concurrency=6,
        time_limit_s=SECONDS,
        seed=1,
        options={"guarantee": "eventual"} if variant == "eventual" else {},
    )
    return run_in_memory(spec, catalog), store


def variants():
    yield from [("queue", "native"), ("register", "eventual")]
    for name in sorted(CATALOG.workloads):
        try:
            made = CATALOG.workloads[name](TestSpec(workload=name, timestamps=False))
        except Unsupported:
            yield name, "timestamps"
            continue
        yield name, "strict"
        if made.vocabulary == "txn":
            yield name, "serializable"


@pytest.mark.parametrize(("name", "variant"), list(variants()))
def test_damage_is_never_valid(name, variant):
    intact, store = run(name, variant)
    assert intact.valid, str(intact)
    assert not unchecked(intact.result)
    # Only the loss of a key's last change is certain to be visible.
    drain_s = next((op.time_ns / 1e9 for op in intact.history if op.f == "drain"), math.inf)
    last = [
        ts
        for ts, time_s, changes in store.commits
        if time_s < drain_s and any(store.versions[key][-1][0] == ts for key in changes)
    ]
    first = [ts for ts, _, _ in store.commits[:1]]
    damages = {"lose-early": last + first, "lose-late": last[::-1] + first}
    damages |= {kind: [kind] for kind in ("twice", "old", "empty", "no-final-reads")}
    visible = set()
    for damage, attempts in damages.items():
        runs = (run(name, variant, attempt)[0] for attempt in attempts)
        damaged = next((r for r in runs if list(r.history) != list(intact.history)), None)
        if damaged is None:  # for example, the workload's writes are idempotent
            continue
        visible.add(damage)
        assert damaged.reason != "checker-crashed", str(damaged)
        if is_allowed(name, variant, damage):
            continue
        may_lag = damage == "empty" and (variant == "serializable" or name == "kafka")
        assert not damaged.valid or (may_lag and unchecked(damaged.result)), (
            f"{damage}: {damaged}"
        )
    assert visible >= {"lose-early", "lose-late"} or not store.commits
