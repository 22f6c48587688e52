"""``bank``: transfers between accounts never change the total of all balances.

A successful ``read`` returns a map from account to balance.  It must contain every account
(``wrong-accounts``), sum to the total (``wrong-total``) and, unless that is allowed, contain no
negative balance (``negative-balance``).  If the isolation level allows lost updates, a wrong total
is not an anomaly and is only counted in ``stats.lawful``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Self

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    counted,
    result,
    step,
)
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op


class BankChecker:
    """The balances have the same total in every read.

    Args:
        accounts: the number of accounts, which are numbered from 0.
        opening: the initial balance of each account.
        negative: whether a balance may be negative.
        lawful: whether the isolation level allows lost updates, which change the total.
    """

    def __init__(
        self, accounts: int, opening: int, *, negative: bool = False, lawful: bool = False
    ) -> None:
        self.accounts, self.total = accounts, accounts * opening
        self.negative, self.lawful = negative, lawful
        self._names = frozenset(map(str, range(accounts)))
        self._requires_all = True

    @classmethod
    def of_accounts(
        cls, names: Collection[str], total: int, *, negative: bool = False, lawful: bool = False
    ) -> Self:
        """Create a checker for named accounts.  A read may omit accounts that are empty."""
        checker = cls(0, 0, negative=negative, lawful=lawful)
        checker.accounts, checker.total = len(names), total
        checker._names, checker._requires_all = frozenset(names), False
        return checker

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = [end for _, end in acknowledged(history, "read")]
        anomalies = [problem for end in reads for problem in self._problems(end)]
        wrong = sum(problem.kind == "wrong-total" for problem in anomalies)
        if self.lawful:
            anomalies = [problem for problem in anomalies if problem.kind == "wrong-accounts"]
        stats = {
            "reads": len(reads),
            "total": self.total,
            "wrong_totals": wrong,
            "lawful": {"lost-update": wrong} if self.lawful and wrong else {},
        }
        summary = (
            f"every read had the correct total balance of {self.total}; "
            f"{counted(len(reads), 'read')} of {counted(self.accounts, 'account')}"
        )
        if self.lawful and wrong:
            summary = (
                f"updates were lost, which the isolation level allows; {wrong:,} of "
                f"{counted(len(reads), 'read')} had a total other than {self.total}"
            )
        return result("bank", anomalies, stats, summary)

    def _problems(self, end: Op) -> Iterator[Anomaly]:
        def problem(kind: str, text: str, key: str | None = None) -> Anomaly:
            steps = [step(end, f"process {end.process} read {text}")]
            return anomaly_from_steps(kind, steps, end, key=key, noun="account")

        balances = balances_of(end.value)
        is_incomplete = self._requires_all and len(balances) < len(self._names)
        if is_incomplete or not balances.keys() <= self._names:
            names = f"the accounts {', '.join(balances)}" if balances else "no accounts"
            expected = ", ".join(sorted(self._names, key=lambda name: (len(name), name)))
            yield problem("wrong-accounts", f"{names}, but the accounts are {expected}")
            return
        if None in balances.values():
            name = next(name for name, balance in balances.items() if balance is None)
            yield problem("wrong-accounts", f"no balance for account {name}")
            return
        total = sum(balances.values())
        if total != self.total:
            yield problem("wrong-total", f"balances that sum to {total}, not {self.total}")
        negative_balances = {name: balance for name, balance in balances.items() if balance < 0}
        if negative_balances and not self.negative:
            name = min(negative_balances)
            yield problem("negative-balance", f"a balance of {negative_balances[name]}", name)


def balances_of(value: Any) -> dict[str, Any]:
    """Return the balances of a read by account.  In a list, the position is the account number."""
    pairs = value.items() if isinstance(value, Mapping) else enumerate(value or ())
    return {str(name): balance for name, balance in pairs}


CHECKERS = {"bank": BankChecker}
