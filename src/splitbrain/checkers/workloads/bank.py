"""``bank``: transfers between accounts never change the total of all balances.

A successful ``read`` returns a map from account to balance.  It must contain every account
(``wrong-accounts``), sum to the total (``wrong-total``) and, unless that is allowed, contain no
negative balance (``negative-balance``).  A wrong total implies a lost update or read skew, so it is
only counted in ``stats.lawful`` if the isolation level allows either.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Self

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.levels import allows
from splitbrain.checkers.observations import (
    some_read,
)
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    counted,
    process_step,
    result,
    unknown,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op


@declare_scope("key", prefixes=True)
class BankChecker:
    """The balances have the same total in every read.

    Args:
        accounts: the number of accounts, which are numbered from 0.
        opening: the initial balance of each account.
        negative: whether a balance may be negative.
        lawful: whether the isolation level allows lost updates, which change the total.
        level: the isolation level, as an alternative to ``lawful``.
    """

    def __init__(
        self,
        accounts: int,
        opening: int,
        *,
        negative: bool = False,
        lawful: bool = False,
        level: str | None = None,
    ) -> None:
        self.accounts, self.total = accounts, accounts * opening
        self.negative, self.lawful = negative, lawful or allows(level, "lost-update")
        self._level = level
        self._names = frozenset(map(str, range(accounts)))
        self._requires_all = True

    @classmethod
    def of_accounts(
        cls,
        names: Collection[str],
        total: int,
        *,
        negative: bool = False,
        lawful: bool = False,
        level: str | None = None,
    ) -> Self:
        """Create a checker for named accounts.  A read may omit accounts that are empty."""
        checker = cls(0, 0, negative=negative, lawful=lawful, level=level)
        checker.accounts, checker.total = len(names), total
        checker._names, checker._requires_all = frozenset(names), False
        return checker

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = [end for _, end in acknowledged(history, "read")]
        anomalies = [problem for end in reads for problem in self._problems(end)]
        kinds = Counter(problem.kind for problem in anomalies)
        wrong, cause = kinds["wrong-total"], "lost-update" if self.lawful else "read-skew"
        is_atomic = not (self.lawful or allows(self._level, "fractured-read"))
        # With two accounts, every transfer writes both, so any read skew is a fractured read.
        allows_skew = allows(self._level, "read-skew") and not (
            is_atomic and self.accounts <= 2
        )
        allowed = {"wrong-total": self.lawful or allows_skew, "negative-balance": self.lawful}
        anomalies = [problem for problem in anomalies if not allowed.get(problem.kind)]
        stats = {
            "reads": len(reads),
            "total": self.total,
            "wrong_totals": wrong,
            "lawful": {cause: wrong} if allowed["wrong-total"] and wrong else {},
        }
        summary = summarize(
            f"every read had the correct total balance of {self.total}",
            f"{counted(len(reads), 'read')} of {counted(self.accounts, 'account')}",
        )
        if wrong:
            counts = f"{wrong:,} of {counted(len(reads), 'read')} had a total other than {self.total}"
            if is_atomic and not anomalies:
                text = f"{counts}, and {self._level} forbids only some of the possible causes"
                return unknown("undecided", text, stats=stats, kernel="bank")
            what = "updates were lost" if self.lawful else "reads were skewed"
            summary = summarize(f"{what}, which the isolation level allows", counts)
        if negative := kinds["negative-balance"]:
            summary = summary.with_detail(f"{counted(negative, 'read')} had a negative balance")
        with_balances = sum(bool(end.value) for end in reads)
        observed = some_read("reads of balances", with_balances, "no read returned any balance")
        return result("bank", anomalies, stats, summary, observations=[observed])

    def _problems(self, end: Op) -> Iterator[Anomaly]:
        def problem(kind: str, text: str, key: str | None = None) -> Anomaly:
            steps = [process_step(end, f"read {text}")]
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
