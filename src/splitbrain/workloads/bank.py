"""``bank``: money is moved between accounts, and the total balance must not change.

An account that was never written has the opening balance, so that nothing has to be set up.  Reads
return every account; every second read is a scan of the accounts that were written.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.bank import BankChecker
from splitbrain.checkers.durability.data_types import Balance
from splitbrain.checkers.durability.ledger import Access
from splitbrain.contracts.option import MOST, Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
from splitbrain.history.op import Op
from splitbrain.workloads import txn_client
from splitbrain.workloads.clients import of_kind
from splitbrain.workloads.durability import with_durability
from splitbrain.workloads.keys import READ_SHARE
from splitbrain.workloads.txn_client import (
    allows_lost_updates,
    needs_durability_check,
    read,
    settings,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import FinalTxns, SlidingTxns

OPTIONS = {
    **txn_client.OPTIONS,
    "accounts": Option(
        words="bank: number of accounts", default=6, between=(2, MOST), whole=True
    ),
    "opening": Option(
        words="bank: initial balance of each account",
        default=20,
        between=(0, MOST),
        whole=True,
    ),
    "overdraft": Option(
        words="bank: true allows negative balances", default=False, one_of=("true", "false")
    ),
    "read-share": READ_SHARE.by_default(0.4),
}


def bank(spec: TestSpec) -> Workload:
    """Txn: transfers between accounts; the total balance must not change."""
    option = settings(OPTIONS, spec)
    accounts, opening, overdraft = option["accounts"], option["opening"], option["overdraft"]
    names = [f"bank-{number:08d}" for number in range(accounts)]

    async def balance(txn: Txn, number: int, *, locking: bool) -> int:
        stored = await read(txn, names[number], locking=locking, kind=int)
        return opening if stored is None else int(stored)

    async def transfer(txn: Txn, op: Op, locking: bool) -> Any:
        source, target, amount = op.value["from"], op.value["to"], op.value["amount"]
        source_balance = await balance(txn, source, locking=locking) - amount
        if source_balance < 0 and not overdraft:
            raise Definite("overdraft", f"account {source} holds {source_balance + amount}")
        target_balance = await balance(txn, target, locking=locking) + amount
        await txn.put(names[source], source_balance)
        await txn.put(names[target], target_balance)
        return op.value

    async def read_all(txn: Txn, op: Op, locking: bool) -> Any:
        if op.index % 2:
            stored = dict(await txn.scan(names[0], names[-1] + "\0"))
        else:
            stored = {name: await txn.get(name) for name in names}
        balances = [of_kind(stored.get(name), int, name) for name in names]
        return {str(n): opening if b is None else b for n, b in enumerate(balances)}

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        if stream.random() < option["read-share"]:
            return "read", None, None, unique
        source = stream.randrange(accounts)
        target = (source + 1 + stream.randrange(accounts - 1)) % accounts
        value = {"from": source, "to": target, "amount": stream.randint(1, 5)}
        return "transfer", None, value, unique

    checker = BankChecker(
        accounts, opening, negative=overdraft, lawful=allows_lost_updates(option)
    )
    workload = transactional(
        "bank",
        steps(option, transfer=transfer, read=read_all),
        spec=spec,
        generator=SlidingTxns(draw=draw, width=1),
        final_generator=FinalTxns(
            read=lambda keys: ("read", None, None),
            keys_of=lambda op: (0,),
            nodes=len(spec.nodes),
        ),
        functions=("transfer", "read"),
        checkers={"bank": checker},
        answers={"overdraft"},
    )
    if allows_lost_updates(option) or not needs_durability_check(option):
        return workload

    def accesses(op: Op) -> list[Access]:
        if op.f == "transfer":
            amount = op.value["amount"]
            return [("w", op.value["from"], -amount), ("w", op.value["to"], amount)]
        if op.f != "read" or not op.value:
            return []
        # A wrong total is the bank checker's anomaly, and does not show that a transfer is lost.
        is_balanced = sum(op.value.values()) == accounts * opening
        return [("r", int(n), held if is_balanced else None) for n, held in op.value.items()]

    return with_durability(workload, spec, Balance(opening), accesses, "account {}".format)


WORKLOADS = {"bank": bank}
