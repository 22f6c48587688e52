"""Commits that fail at a given step. See ``scenes`` for the outcomes of store responses."""

from __future__ import annotations

import asyncio

import pytest

from splitbrain.cluster.client.txn_state import Dropped, TxnState

from .scripted import Stores, commit


def test_expired_transaction_is_rolled_back_instead_of_committed() -> None:
    stores = Stores()

    async def hook(step: str, txn: TxnState) -> None:
        if step == "before-commit-primary":
            await asyncio.sleep(40)

    assert stores.run(commit(stores, "parallel", "a", hook=hook)) == "definite: txn-timeout"
    assert stores.kinds() == ["Prewrite", "BatchRollback"]


STEPS = {
    "before-prewrite": 0,
    "after-prewrite": 2,
    "before-commit-primary": 2,
    "after-commit-primary": 3,
    "before-commit-secondaries": 3,
    "after-commit-secondaries": 4,
}
"""How many requests have been sent at each step."""


@pytest.mark.parametrize("last_step", STEPS)
def test_crashed_client_sends_no_further_requests(last_step: str) -> None:
    stores, reached_steps = Stores(), list[str]()

    async def hook(step: str, txn: TxnState) -> None:
        reached_steps.append(step)
        if step == last_step:
            raise Dropped

    outcome = stores.run(commit(stores, "parallel", "a,x", hook=hook))
    assert reached_steps == ["after-begin", *list(STEPS)[: list(STEPS).index(last_step) + 1]]
    assert outcome.startswith(
        "committed" if last_step.endswith("secondaries") else "undetermined: client-d"
    )
    assert len(stores.sent) == STEPS[last_step]
