"""The ``bank`` model for history files.

    {:type :invoke, :f :transfer, :value {:from 0, :to 1, :amount 5}}
    {:type :ok, :f :read, :value {0 95, 1 5}}       older tests: [95 5]

As in Jepsen, an account that a read omits has a balance of 0, because some tests delete empty
accounts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_integer,
    is_integral,
    is_name,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.isolation.levels import level_of
from splitbrain.checkers.observations import (
    at_least_one,
    explained,
    require_observed,
)
from splitbrain.checkers.result_text import acknowledged, excerpt
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.bank import BankChecker, balances_of
from splitbrain.checkers.workloads.final_reads import with_keys_read
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

_ACCOUNTS_MAX: Final = 1_000_000


@declare_scope("key")
class Bank(FileModel):
    """Transfers between accounts never change the total balance.

    Args:
        accounts: the number of accounts (numbered from 0) or their names; inferred if None.
        total: the sum of all balances; inferred if None.
        initial: the initial balances, as an alternative to ``accounts`` and ``total``.
        negative_balances: whether a balance may be negative.
        level: the isolation level. A level that allows lost updates or read skew allows a wrong total.
    """

    noun = "a bank"
    functions = ("transfer", "read")
    value_members: ClassVar = {"transfer": ("from", "to", "amount")}

    def __init__(
        self,
        accounts: str | Sequence[Any] | None = None,
        total: int | None = None,
        initial: Any = None,
        negative_balances: bool = False,
        level: str | None = None,
    ) -> None:
        self._accounts = None if accounts is None else _account_names(accounts)
        if total is not None and not is_integer(total):
            raise RequestError(
                f"invalid value {excerpt(total)} for --total: expected an integer"
            )
        self._total = total
        if initial is not None:
            if accounts is not None or total is not None:
                raise RequestError(
                    "--initial cannot be combined with --accounts or --total, because the "
                    "initial balances already determine the accounts and the total. Remove "
                    "one of the options"
                )
            balances = balances_of(initial) if _are_balances(initial) else {}
            if not balances or None in balances.values():
                raise RequestError(
                    f"invalid value {excerpt(initial)} for --initial: "
                    "expected the balance of each account, "
                    'such as {"0": 100, "1": 0} or [100, 0]'
                )
            self._accounts, self._total = frozenset(balances), sum(balances.values())
        self._negative = negative_balances
        self._level = level and level_of(level)

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f == "read":
            require_no_argument(invoke, ok)
            if ok is not None and ok.value is not None and not _are_balances(ok.value):
                raise bad_value(ok, "a map from accounts to integer balances")
            return
        value = invoke.value
        if not (
            isinstance(value, Mapping)
            and value.keys() >= {"from", "to", "amount"}
            and is_integral(value["amount"])
            and all(is_name(value[side]) for side in ("from", "to"))
        ):
            raise bad_value(
                invoke,
                "a map with the fields 'from' and 'to' (two accounts) and 'amount' (an integer)",
            )
        if self._accounts is not None and not self._accounts.issuperset(_accounts_of(invoke)):
            raise bad_value(
                invoke,
                f"'from' and 'to' to name existing accounts (the bank has {len(self._accounts)})",
            )
        if ok is not None and not _describes(ok.value, value):
            require_no_result(invoke, ok)

    def _check(self, history: History, context: Context) -> Result:
        reads = [balances_of(end.value) for _, end in acknowledged(history, "read")]
        accounts, total = self._accounts, self._total
        if accounts is None:
            transfers = (op for op in history if op.f == "transfer" and op.type == "invoke")
            accounts = frozenset(next(filter(None, reads), ())).union(
                *map(_accounts_of, transfers)
            )
            context.notes.append(
                f"inferred {len(accounts)} accounts from the first read and the transfers; "
                "use --accounts to specify them"
            )
        if total is None and any(reads):
            totals = Counter(sum(filter(None, read.values())) for read in reads if read)
            # Lost updates make the total drift, so use the first read unless a majority disagrees.
            majority = (value for value, count in totals.items() if 2 * count > len(reads))
            total = next(majority, next(iter(totals)))
            context.notes.append(
                f"inferred a total of {total} from {totals[total]} of {len(reads)} reads; "
                "use --total to detect a total that is wrong in every read"
            )
        if any(read and not accounts <= read.keys() for read in reads):
            context.notes.append(
                "accounts that a read omits are assumed to have a balance of 0"
            )
        result = BankChecker.of_accounts(
            accounts, total or 0, negative=self._negative, level=self._level
        ).check(history, {}, context.budget)
        if any(anomaly.kind == "negative-balance" for anomaly in result.anomalies):
            context.notes.append(
                "negative balances count as anomalies; use --negative-balances to allow them"
            )
        result = with_keys_read(result, history)
        if self._total is not None:
            return result
        problem = summarize("the only read has nothing to be compared with").with_detail(
            "specify the total with --total", ": "
        )
        further = max(0, sum(map(bool, reads)) - 1)
        observed = at_least_one("reads after the first", further, str(problem))
        return require_observed(result, explained(observed, problem))


def _describes(details: Any, transfer: Mapping[str, Any]) -> bool:
    """Whether a result repeats a transfer, with more fields or with [account, balances...]."""
    return isinstance(details, Mapping) and all(
        (found[:1] if isinstance(found := details.get(name), list) else [found])
        == [transfer[name]]
        for name in ("from", "to", "amount")
    )


def _account_names(accounts: str | Sequence[Any]) -> frozenset[str]:
    if not isinstance(accounts, str):
        names = list(map(str, accounts)) if isinstance(accounts, Sequence) else []
    elif accounts.strip().isdecimal():
        count = int(accounts) if len(accounts) < 20 else 0
        names = list(map(str, range(count))) if count <= _ACCOUNTS_MAX else []
    else:
        names = [name.strip().removeprefix(":") for name in accounts.split(",")]
    if not all(names) or len(set(names)) < max(2, len(names)):
        raise RequestError(
            f"invalid value {excerpt(accounts)} for --accounts: expected an integer from 2 "
            f"to {_ACCOUNTS_MAX:,}, or distinct names separated by commas"
        )
    return frozenset(names)


def _accounts_of(transfer: Op) -> tuple[str, str]:
    return str(transfer.value["from"]), str(transfer.value["to"])


def _are_balances(value: Any) -> bool:
    """Return whether a value is a map or list of balances.

    A nil balance is accepted, so that the checker can report it as an anomaly.
    """
    balances = list(value.values()) if isinstance(value, Mapping) else value
    return isinstance(balances, list) and all(b is None or is_integral(b) for b in balances)


FILE_MODELS = {"bank": Bank}
