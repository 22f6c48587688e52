"""``SqlDatabase``, the description of a database that splitbrain tests with its own SQL client."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.isolation.levels import FORBIDS, ruled_out
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.declarations import Driver
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import SystemUnderTest, has_program
from splitbrain.contracts.variation import draw_variation
from splitbrain.systems.common.sql_guarantees import isolation_of, sends_sql
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.requirements import (
    reject_unproxied,
    require_packages,
    require_simulator,
)
from splitbrain.systems.sql.deployment import SqlDeployment
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.variants import check_variant, draw_variant

_DEFINITE_ERRORS: Final[Mapping[str, str]] = {
    "IntegrityError": "already-exists",
    "ProgrammingError": "refused",
    "DataError": "refused",
    "NotSupportedError": "refused",
}
"""PEP 249 exceptions that mean a definite failure, mapped to the codes used in histories."""


class SqlDatabase(SystemUnderTest):
    """The description of a SQL database that has a PEP 249 (DB-API) driver.

    A subclass needs a ``Dialect`` and the method ``connect``::

        class Shop(SqlDatabase):
            dialect = Dialect(...)
            levels = {"serializable": "strong-serializable"}

            def connect(self, address, timeout_s):
                return driver.connect(address, timeout=timeout_s, autocommit=True)

        SYSTEMS = {"shop": Shop}

    To test this example system, save it as ``shop.py`` and run ``splitbrain run append --load
    shop.py --system shop --endpoints ADDRESS``. splitbrain creates a table, runs key-value or
    transactional workloads on it, and drops the table at the end. No client class is needed. Calls
    to the driver may block, because each connection has its own thread.

    By default, a ``SqlDatabase`` tests servers that are already running. To let splitbrain start the
    servers and inject faults, also define ``program``. To report readiness or leaders, give it
    a ``Deployment`` that extends ``SqlDeployment``.

    Attributes:
        dialect: the SQL statements that differ between databases.
        levels: maps each isolation level of the database, such as ``read-committed``, to the
            consistency model that it guarantees, which must be a value of ``--level``. Users select
            an isolation level with ``--option isolation``, and the first entry is the default. See
            docs/concepts/isolation.md.
        paramstyle: the driver's ``paramstyle``, which is ``format``, ``pyformat``, ``qmark``,
            ``numeric`` or ``named``.
    """

    dialect: Dialect
    levels: Mapping[str, str] = {"serializable": "strong-serializable"}
    paramstyle: str = "format"
    vocabularies: AbstractSet[str] = frozenset({"kv", "txn", "predicate"})
    Deployment: type[SqlDeployment] = SqlDeployment

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        if isinstance(cls.driver, Driver):
            cls.driver = replace(cls.driver, isolation_levels=tuple(cls.levels))

    def connect(self, address: str, timeout_s: float) -> Any:
        """Open and return a PEP 249 connection to ``address``, in autocommit mode.

        Every subclass must implement this method. Disable the driver's automatic retries, and use
        ``timeout_s`` as its timeout. splitbrain starts and ends transactions with explicit
        statements.
        """
        raise NotImplementedError  # validate rejects a class that does not override this

    def classify_error(self, error: Exception) -> str:
        """Classify an exception that the driver raised for a statement.

        Return a short error code if the statement certainly had no effect, or "" if its outcome is
        unknown. Use ``write-conflict`` and ``deadlock`` for conflicts between transactions, and
        ``already-exists`` for a duplicate key. If in doubt, return "", because a wrong code can
        cause a false anomaly.

        The default recognizes ``IntegrityError``, ``ProgrammingError``, ``DataError`` and
        ``NotSupportedError``. Override it to add your database's serialization failures, and call
        ``super().classify_error(error)`` for other errors.
        """
        names = (kind.__name__ for kind in type(error).__mro__)
        return next((_DEFINITE_ERRORS[name] for name in names if name in _DEFINITE_ERRORS), "")

    def isolation(self, spec: TestSpec) -> str:
        """Return the key of ``levels`` that the test's transactions use."""
        return ConsistencyOptions.of(spec, isolation=next(iter(self.levels))).isolation

    def known_dialect(self, spec: TestSpec) -> Dialect | None:
        """Return a dialect whose statements the test's servers are all known to support.

        With None, a hunt uses the less common statements only after it has tried them.
        """
        return None

    @staticmethod
    def permits(model: str, kind: str) -> bool:
        """Return whether a consistency model allows this kind of isolation anomaly."""
        return kind in FORBIDS and model not in ruled_out({kind})

    def consistency(self, spec: TestSpec) -> str:
        return self.levels[self.isolation(spec)]

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return isolation_cause(spec, kind, self.consistency(spec), self.isolation(spec))

    def draw_options(self, spec: TestSpec, choices: SettingChoices) -> Mapping[str, Scalar]:
        options = draw_variation(self.variations, spec, choices, self.consistency)
        if not sends_sql(spec):
            return options
        spec = replace(spec, options={**options, **spec.options})
        dialect = _dialect_of(self, spec)
        is_known = self.known_dialect(spec) is not None
        return {**options, **draw_variant(spec, dialect, choices, is_known=is_known)}


def isolation_cause(spec: TestSpec, kind: str, level: str, isolation: str = "") -> str:
    """Return an explanation if the transactions' isolation level allows the anomaly, or "".

    Args:
        spec: the test, which is checked against a stricter model.
        kind: the kind of the anomaly.
        level: the model that the database guarantees at the test's isolation level.

    >>> options = {"isolation": "repeatable-read"}
    >>> spec = TestSpec(workload="append", vocabulary="txn", options=options)
    >>> isolation_cause(spec, "G2-item", "strong-snapshot-isolation")
    'isolation=repeatable-read guarantees only strong-snapshot-isolation, which allows this anomaly'
    >>> isolation_cause(spec, "lost-update", "strong-snapshot-isolation")
    ''
    """
    if spec.vocabulary != "txn" or not SqlDatabase.permits(level, kind):
        return ""
    isolation = isolation or isolation_of(spec)
    return f"isolation={isolation} guarantees only {level}, which allows this anomaly"


def _dialect_of(system: SqlDatabase, spec: TestSpec) -> Dialect:
    require_packages(system.driver.requires)
    return system.known_dialect(spec) or system.dialect


def check_sql_options(spec: TestSpec, system: SystemUnderTest) -> None:
    """Raise Unsupported if the test has a SQL option that its system cannot honor."""
    base = system.extends if isinstance(system, SelfManaged) else system
    check_variant(spec, partial(_dialect_of, base) if isinstance(base, SqlDatabase) else None)


def validate_sql(system: SqlDatabase, spec: TestSpec) -> None:
    if not spec.has_endpoints and has_program(system):
        require_simulator(system, spec, is_allowed=False)
    if system.Deployment.connect is SqlDeployment.connect:
        reject_unproxied(spec, Endpoint.addresses(spec))
