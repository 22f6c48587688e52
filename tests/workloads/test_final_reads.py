"""The final reads last as long as they make progress, and the verdict covers what they missed."""

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.contracts.spec import TestSpec
from splitbrain.generators import repeat
from splitbrain.runner import catalog as catalogs
from tests.runs import run_in_memory
from tests.workloads.sabotaged_store import SECONDS, Session, Store

CATALOG = catalogs.builtin()


def run(name, store=None, **changes):
    store = store or Store(None)
    workloads = {name: lambda spec: replace(CATALOG.workloads[name](spec), **changes)}
    options = {"ops-per-key-min": 1, "ops-per-key-max": 1, "recovery-seconds": 0.5}
    spec = TestSpec(
        workload=name, system="store", substrate="sim", nodes=("n1", "n2"), concurrency=2,
        time_limit_s=SECONDS, seed=1, options=options,
    )  # fmt: skip
    return run_in_memory(
        spec, replace(CATALOG, systems={"store": lambda: store}, workloads=workloads)
    )


def reject_final_reads(monkeypatch, rejects):
    get = Session.get

    async def unreliable_get(session, key):
        value = await get(session, key)
        if session.store.now() > SECONDS + 0.3 and rejects(session, key):
            raise sb.Definite("busy")
        return value

    monkeypatch.setattr(Session, "get", unreliable_get)


@pytest.mark.parametrize("name", ["register", "set"])
def test_a_loss_on_the_last_of_many_keys_is_found(name):
    intact = Store(None)
    assert run(name, intact).valid
    assert run(name, Store(None, damage=intact.commits[-1][0])).invalid


def test_retries_do_not_run_out_while_other_reads_succeed(monkeypatch):
    reject_final_reads(monkeypatch, lambda session, _: session.store.random.random() < 0.5)
    assert run("register", answers=frozenset({"busy"})).valid


def test_a_node_that_serves_no_final_read_makes_the_verdict_unknown(monkeypatch):
    reject_final_reads(monkeypatch, lambda session, _: session.node == "n2")
    result = run("set", answers=frozenset({"busy"}))
    assert result.reason == "unread"
    assert "(n2)" in str(result)


def test_each_final_operation_of_a_custom_workload_must_succeed(monkeypatch):
    reads = sb.generators.concat(*({"f": "read", "key": key} for key in range(250)))
    assert run("register", final_reads="", final_generator=reads).valid
    reject_final_reads(monkeypatch, lambda _, key: key == "99")
    result = run("register", final_reads="", final_generator=reads)
    assert result.reason == "unread"
    assert "1 of 250 final operations" in str(result)


@pytest.mark.parametrize("final", [None, repeat({"f": "read", "key": 0})])
def test_a_custom_workload_without_complete_final_reads_says_so(final):
    result = run("register", final_reads="", final_generator=final)
    assert result.valid
    assert "written keys had no final read" in str(result)


@pytest.mark.parametrize(("reason", "verdict"), [("unread", "unknown"), (None, "valid")])
def test_a_custom_checker_only_has_to_count(reason, verdict):
    class Orders:
        def check(self, history, options, budget):
            seen = sb.Observation(subject="orders", expected=5, observed=3, reason=reason)
            return sb.Result(verdict="valid", summary="all paid", observations=(seen,))

    result = run("register", checkers={"orders": Orders()})
    assert result.verdict == verdict
    assert "only 3 of 5 orders" in str(result)


def test_a_repeated_request_continues_while_its_results_are_new(monkeypatch):
    async def next_element(session, key):
        return await session.transact(lambda txn: txn.push("elements", 0))

    monkeypatch.setattr(Session, "get", next_element)
    reads = sb.generators.limit(300, repeat({"f": "read", "key": -1}))
    result = run("register", final_reads="", final_generator=reads, checkers={})
    assert sum(op.key == -1 and op.type == "ok" for op in result.history) == 300
