"""The options that choose a run's tables and statements, which together are its *variant*."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.contracts.choices import SettingChoices, sparse_choice
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.errors import Unsupported
from splitbrain.systems.common.sql_guarantees import sends_sql
from splitbrain.systems.sql.options import (
    ACCESSES,
    DELETE_INSERT,
    MERGE,
    MIXED,
    ON_CONFLICT,
    SELECT_FOR_UPDATE,
    UPDATE_INSERT,
    UPSERTS,
    SqlOptions,
)
from splitbrain.systems.sql.table import (
    PRIMARY_KEY,
    SCAN,
    SECONDARY_INDEX,
    Dialect,
    concat_of,
    key_type_of,
)

_GUIDE: Final = "docs/reference/workload-details.md"


class Variant(msgspec.Struct, frozen=True, kw_only=True):
    """The values of ``SqlOptions``, with ``mixed`` expanded."""

    tables: int = 1
    key_type: str = "text"
    accesses: tuple[str, ...] = (PRIMARY_KEY,)
    upserts: tuple[str, ...] = (ON_CONFLICT,)
    pause_ms: float = 0.0

    def describe(self) -> str:
        """Return the options that select exactly this variant."""
        options = SqlOptions.named(
            sql_tables=self.tables,
            sql_key_type=self.key_type,
            sql_access=",".join(self.accesses),
            sql_upsert=",".join(self.upserts),
            sql_pause_ms=f"{self.pause_ms:g}",
        )
        return " ".join(f"{name}={value}" for name, value in options.items())


def variant_of(spec: TestSpec, dialect: Dialect) -> Variant:
    """Return the test's variant. ``mixed`` expands to the values that the dialect and test allow.

    Raises:
        Unsupported: an option names a value that they do not allow.
    """
    options, obstacles = SqlOptions.of(spec), _obstacles(spec, dialect)

    def allowed(name: str, values: Sequence[str], mixed: Sequence[str]) -> tuple[str, ...]:
        if MIXED in values:
            return tuple(value for value in mixed if value not in obstacles)
        for value in values:
            if value in obstacles:
                raise Unsupported(
                    f"option {name}={value} is not supported, because {obstacles[value]}. "
                    f"Choose another value; see {_GUIDE}",
                    option=name,
                )
        return tuple(dict.fromkeys(values))

    if options.sql_tables > 1 and not _can_copy_table(dialect):
        raise Unsupported(
            f"option sql-tables={options.sql_tables} is not supported, because the dialect of "
            f"{dialect.system} cannot be applied to further tables. Its statements must call "
            "the table KV, and make must use KV only in CREATE TABLE and ALTER TABLE",
            option="sql-tables",
        )
    return Variant(
        tables=options.sql_tables,
        key_type=allowed("sql-key-type", [options.sql_key_type], ())[0],
        accesses=allowed("sql-access", options.sql_access, ACCESSES),
        upserts=allowed("sql-upsert", options.sql_upsert, UPSERTS),
        pause_ms=options.sql_pause_ms,
    )


def _obstacles(spec: TestSpec, dialect: Dialect) -> Mapping[str, str]:
    """Return the option values that the dialect or the test rules out, each with the reason."""
    reasons: dict[str, str] = {}
    its_dialect = f"the dialect of {dialect.system}"
    if not key_type_of(dialect):
        reasons["integer"] = f"{its_dialect} does not declare the key as 'k TYPE' in make"
    if not dialect.index:
        reasons[SECONDARY_INDEX] = f"{its_dialect} has no index on a generated column"
    if spec.vocabulary == "txn" and dialect.append and not concat_of(dialect):
        reasons[UPDATE_INSERT] = reasons[MERGE] = f"{its_dialect} does not define concat"
    if not dialect.merge:
        reasons[MERGE] = f"{its_dialect} has no MERGE statement"
    if spec.vocabulary != "txn":
        reasons[SELECT_FOR_UPDATE] = reasons[DELETE_INSERT] = (
            f"it requires transactions, which the {spec.workload} workload does not use"
        )
    elif ConsistencyOptions.of(spec).isolation == "read-uncommitted":
        reasons[DELETE_INSERT] = (
            "isolation=read-uncommitted lets other clients see that the row is temporarily absent"
        )
    return reasons


def _can_copy_table(dialect: Dialect) -> bool:
    """Whether substituting another name for ``KV`` yields the statements for a separate table."""
    own_name = re.escape(dialect.table.rpartition(".")[2].strip('"`[]'))
    statements = (*dialect.make, dialect.drop, dialect.put, dialect.append)
    definitions = [statement for statement in dialect.make if "KV" in statement]
    return (
        bool(definitions)
        and all(re.match(r"(?i)\s*(CREATE|ALTER)[\w ]* TABLE ", each) for each in definitions)
        and not any(re.search(rf"\b{own_name}\b", statement) for statement in statements)
    )


def draw_variant(
    spec: TestSpec, dialect: Dialect, choices: SettingChoices, *, is_known: bool
) -> Mapping[str, Scalar]:
    """Choose the SQL variant for one run of a hunt.

    If the server is not known in advance, the statements that it may not support are used only
    through ``mixed``, which tries them first.
    """
    obstacles = _obstacles(spec, dialect)
    candidates = SqlOptions.named(
        sql_tables=(1, 2, 3, 5) if _can_copy_table(dialect) else (1,),
        sql_key_type=("text", "integer") if dialect.integer else ("text",),
        sql_access=(PRIMARY_KEY, MIXED, *(ACCESSES if is_known else (SCAN,))),
        sql_upsert=(ON_CONFLICT, MIXED, *(UPSERTS if is_known else ()), MIXED),
        sql_pause_ms=(0, 0, 1, 5),
    )
    # A read-only replica rejects FOR UPDATE.
    reads_primary = ConsistencyOptions.of(spec).read_from == "leader"
    if is_known and spec.vocabulary == "txn" and reads_primary:
        modes = ("optimistic", "optimistic", "optimistic", "both", "pessimistic")
        candidates |= ConsistencyOptions.named(txn_mode=modes)
    options = {}
    for name, values in candidates.items():
        if not _applies(name, spec):
            continue
        possible = [each for each in values if each not in obstacles]
        value = sparse_choice(choices, name, possible)
        if value != values[0]:  # the first value is the default
            options[name] = value
    return options


def _applies(name: str, spec: TestSpec) -> bool:
    """Whether an option affects the workload. ``predicate`` has its own table and statements."""
    return spec.workload != "predicate" or name in SqlOptions.named(sql_pause_ms=0)


def check_variant(spec: TestSpec, dialect_of: Callable[[TestSpec], Dialect] | None) -> None:
    """Raise Unsupported if the test has a SQL option that its system cannot honor."""
    given = sorted(SqlOptions.declarations().keys() & spec.options.keys())
    if not given:
        return
    if dialect_of is None or not sends_sql(spec):
        raise Unsupported(
            f"option {given[0]} applies only to the key-value tables of splitbrain's SQL client, "
            f"which this test of {spec.system} does not use; remove the option",
            option=given[0],
        )
    for name in given:
        if not _applies(name, spec):
            raise Unsupported(
                f"option {name} does not apply to the {spec.workload} workload, which has its "
                "own table and statements. Remove the option",
                option=name,
            )
    variant_of(spec, dialect_of(spec))
