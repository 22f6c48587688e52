"""The ``bank`` workload, which transfers money between accounts and checks the total balance.

An account that has never been written has the opening balance, so no setup is needed. Each read
returns all accounts, and about half of the reads use a scan. A long run regularly opens a new bank,
whose number is the key of its operations.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from splitbrain.checkers.workloads.bank import BankChecker
from splitbrain.checkers.workloads.durability import Access, Balance
from splitbrain.checkers.workloads.read_values import SumValues
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.witness_keys import (
    FIRST_KEY,
    KEYS_END,
    WitnessOperations,
    WitnessRequest,
)
from splitbrain.contracts.workload import Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
from splitbrain.history.op import Op
from splitbrain.workloads import txn_rounds
from splitbrain.workloads.clients import of_kind
from splitbrain.workloads.durability import (
    with_durability,
    with_read_values,
    without_durability,
)
from splitbrain.workloads.keys import ReadShare
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    read,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import FINAL, FinalTxns, SlidingTxns
from splitbrain.workloads.witness_keys import with_witness_keys


class BankOptions(TxnWorkloadOptions, ReadShare):
    accounts: int = option(
        6, "Number of accounts in the bank workload.", between=(2, NUMBER_MAX)
    )
    opening: int = option(20, "Initial balance of each account in the bank workload.")
    overdraft: bool = option(False, "Allow negative balances in the bank workload.")
    read_share = 0.4


OPTIONS = BankOptions.declarations()


def bank(spec: TestSpec) -> Workload:
    """Transfers between accounts must preserve the total balance (requires transactions).

    Clients transfer small amounts between random accounts, and read all balances in one
    transaction. The balances in every such read must add up to the initial total. No balance may be
    negative unless the ``overdraft`` option is set.
    """
    options, guarantee = BankOptions.of(spec), Guarantee.of(spec)
    accounts, opening, overdraft = options.accounts, options.opening, options.overdraft
    has_rounds = txn_rounds.has_rounds(spec)

    def name_of(op: Op, account: int) -> str:
        return f"bank-{(op.key or 0) * accounts + account:08d}"

    async def balance(txn: Txn, name: str, *, locking: bool) -> int:
        stored = await read(txn, name, locking=locking, kind=int)
        return opening if stored is None else int(stored)

    async def transfer(txn: Txn, op: Op, locking: bool) -> Any:
        source, target, amount = op.value["from"], op.value["to"], op.value["amount"]
        source_balance = await balance(txn, name_of(op, source), locking=locking) - amount
        if source_balance < 0 and not overdraft:
            raise Definite(
                "overdraft",
                f"the transfer would overdraw account {source}, whose balance is "
                f"{source_balance + amount}",
            )
        target_balance = await balance(txn, name_of(op, target), locking=locking) + amount
        await txn.put(name_of(op, source), source_balance)
        await txn.put(name_of(op, target), target_balance)
        return op.value

    async def read_all(txn: Txn, op: Op, locking: bool) -> Any:
        names = [name_of(op, account) for account in range(accounts)]
        if op.index % 2:
            stored = dict(await txn.scan(names[0], names[-1] + "\0"))
        else:
            stored = {name: await txn.get(name) for name in names}
        balances = [of_kind(stored.get(name), int, name) for name in names]
        return {str(n): opening if b is None else b for n, b in enumerate(balances)}

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        key = keys[0] if has_rounds else None
        if stream.random() < options.read_share:
            return "read", key, None, unique
        source = stream.randrange(accounts)
        target = (source + 1 + stream.randrange(accounts - 1)) % accounts
        value = {"from": source, "to": target, "amount": stream.randint(1, 5)}
        return "transfer", key, value, unique

    checker = BankChecker(accounts, opening, negative=overdraft, level=guarantee.level)
    workload = transactional(
        "bank",
        steps(options, transfer=transfer, read=read_all),
        spec=spec,
        generator=SlidingTxns(draw=draw, width=1, life=txn_rounds.TRANSACTIONS),
        final_generator=FinalTxns(
            read=lambda keys: ("read", keys[0] if has_rounds else None, None),
            keys_of=lambda op: (op.key or 0,),
            nodes=len(spec.nodes),
            chunk=1,
        ),
        functions=("transfer", "read"),
        checkers={"bank": checker},
        answers={"overdraft"},
    )
    workload = with_witness_keys(workload, spec, partial(_witness_operations, options))
    return _with_balance_checks(workload, spec, accounts, opening)


def _witness_operations(options: BankOptions, key: int) -> WitnessOperations:
    """Make one transfer in a separate bank, whose accounts are numbered just below ``KEYS_END``."""
    number = key if key < FIRST_KEY else KEYS_END // options.accounts - (KEYS_END - key)
    balances = {str(account): options.opening for account in range(options.accounts)}
    balances["0"] -= 1
    balances["1"] += 1
    return WitnessOperations(
        WitnessRequest("transfer", number, {"from": 0, "to": 1, "amount": 1}),
        WitnessRequest("read", number, None, FINAL),
        balances,
    )


def _with_balance_checks(
    workload: Workload, spec: TestSpec, accounts: int, opening: int
) -> Workload:
    """Add the checks that compare each account's balance with the transfers."""
    guarantee = Guarantee.of(spec)
    if guarantee.allows_lost_updates and not guarantee.timestamps:
        return without_durability(workload, f"{guarantee.level} allows lost updates")
    if guarantee.allows_lost_updates or not guarantee.needs_durability_check:
        return workload
    total = None if guarantee.allows("read-skew") else accounts * opening
    if guarantee.reads_are_current:  # otherwise some transfers explain almost any balance
        values = partial(SumValues, opening)
        workload = with_read_values(
            workload, spec, values, partial(_known_accesses, total), _account_name
        )
    return with_durability(
        workload,
        spec,
        Balance(opening),
        partial(_accesses, total),
        _account_name,
        key_noun="key" if txn_rounds.has_rounds(spec) else "account",
    )


def _accesses(total: int | None, op: Op) -> list[Access]:
    def account(number: int) -> Any:
        return number if op.key is None else (op.key, number)

    if op.f == "transfer":
        amount = op.value["amount"]
        return [
            ("w", account(op.value["from"]), -amount),
            ("w", account(op.value["to"]), amount),
        ]
    if op.f != "read" or not op.value:
        return []
    # The bank checker reports a wrong total, which does not prove that a transfer was lost.
    is_usable = total is None or sum(op.value.values()) == total
    return [("r", account(int(n)), held if is_usable else None) for n, held in op.value.items()]


def _known_accesses(total: int | None, op: Op) -> list[Access]:
    return [access for access in _accesses(total, op) if access[2] is not None]


def _account_name(account: Any) -> str:
    return (
        "bank {}: account {}".format(*account)
        if isinstance(account, tuple)
        else f"account {account}"
    )


WORKLOADS = {"bank": bank}
