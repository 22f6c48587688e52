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
GUARANTEES = ("eventual", "read-after-write")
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


def run(name, variant, damage=None, options={}, **settings):  # noqa: B006
    def workload(spec):
        made = CATALOG.workloads[name](spec)
        if made.extension == "front-end":  # the front ends need minitikv, so bypass them
            made = replace(made, client=CATALOG.workloads["append"](spec).client)
        if damage == "no-final-reads" and made.final_generator is not None:
            made = replace(made, final_generator=limit(0, made.final_generator))
        return made

    store = Store(
        variant if variant in ("serializable", "read-committed") else STRICT,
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
        options=options | ({"guarantee": variant} if variant in GUARANTEES else {}),
    )
    return run_in_memory(replace(spec, **settings), catalog), store


def variants():
    yield "register", "read-after-write"
    yield "objects", "read-after-write"
    yield from [("queue", "native"), ("kafka", "native"), ("register", "eventual")]
    for name in sorted(CATALOG.workloads):
        try:
            made = CATALOG.workloads[name](TestSpec(workload=name, timestamps=False))
        except Unsupported:
            yield name, "timestamps"
            continue
        yield name, "strict"
        if made.vocabulary == "txn":
            yield name, "serializable"


@pytest.mark.deep_except(
    "queue-*",
    "register-*",
    "append-*",
    "bank-strict",
    "set-*",
    "kv-*",
    "kafka-*",
    "lock-strict",
    "watch-*",
    "predicate-strict",
    "wr-serializable",
    "g-counter-*",
    "unique-ids-*",
    "versioned-*",
)
@pytest.mark.parametrize(("name", "variant"), list(variants()))
def test_damage_is_never_valid(name, variant):
    intact, store = run(name, variant)
    assert intact.valid, str(intact)
    # The run is too short for every outcome of an object store's rarest requests.
    assert all("kinds of requests" in text for text in unchecked(intact.result))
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
        may_lag = damage == "empty" and variant == "serializable"
        assert not damaged.valid or (may_lag and unchecked(damaged.result)), (
            f"{damage}: {damaged}"
        )
    assert visible >= {"lose-early", "lose-late"} or not store.commits


WEAK = [(name, "read-committed") for name in ("bank", "monotonic", "wr", "predicate")]


@pytest.mark.deep_except(
    "queue-*",
    "register-*",
    "append-strict",
    "bank-*",
    "kv-*",
    "kafka-*",
    "lock-strict",
    "watch-*",
    "wr-read-committed",
)
@pytest.mark.parametrize(
    ("name", "variant"), [each for each in (*variants(), *WEAK) if each[0] != "echo"]
)
def test_a_total_loss_is_never_valid(name, variant):
    """``echo`` stores nothing. Workloads without witness keys never overwrite what they store."""
    options = {"catch-up-seconds": 1, "restart-share": 0}
    settings = {"options": options, "rate_hz": 25}
    intact, _ = run(name, variant, **settings)
    assert intact.valid, str(intact)
    assert not [text for text in unchecked(intact.result) if "witness" in text]
    wiped, _ = run(name, variant, "wipe", **settings)
    assert wiped.verdict == "invalid", str(wiped)
    only_adds = (*EVENTUAL, "append", "txn-list-append", "set", "txn-set", "edge", "unique-ids")
    only_adds += ("leased-keys",)
    assert "lost-witness" in wiped.kinds or name in only_adds or name.endswith("front-end")
