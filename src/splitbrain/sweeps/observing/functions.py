"""Decides which functions of PostgreSQL may write, given its catalog. It does no I/O.

An IMMUTABLE or STABLE function cannot change data itself, but it can call a VOLATILE one that does.
It therefore may write if its definition has the name of anything that may, executes dynamic SQL, or
is in a language that is not examined. The declaration of a function in C is trusted.

Calls are not resolved by their types, so a name may write if any function with that name does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from splitbrain.substrates.proxy.protocols.sql_functions import HARMLESS_FUNCTIONS
from splitbrain.substrates.proxy.protocols.sql_tokens import (
    UNREADABLE,
    LexicalRules,
    statements,
)

FUNCTIONS_QUERY: Final = """SELECT nspname, proname, provolatile = 'v', lanname, concat_ws(' ',
        pg_get_expr(proargdefaults, 0),
        CASE WHEN lanname IN ('sql', 'plpgsql') AND provolatile <> 'v'
            THEN coalesce(nullif(prosrc, ''), substring(pg_get_functiondef(p.oid) FROM '[(].*'))
        END,
        (SELECT concat_ws(' ', aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn,
            aggmfinalfn) FROM pg_aggregate WHERE aggfnoid = p.oid))
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    JOIN pg_language l ON l.oid = prolang"""
"""Selects the arguments of ``StoredFunction.of``."""
_COMPILED: Final = ("c", "internal")
_EXAMINED: Final = ("sql", "plpgsql")
_BUILT_IN: Final = frozenset(name.lower() for name in HARMLESS_FUNCTIONS["postgres"])
_DIALECT: Final = LexicalRules("postgres", backslashes=False)


class StoredFunction(NamedTuple):
    """A function, with its names in lower case.

    Attributes:
        may_write: whether it may do so even if all that it mentions is harmless.
        mentions: the words of its body, its default arguments and its aggregate's support functions.
    """

    schema: str
    name: str
    may_write: bool
    mentions: frozenset[str]

    @classmethod
    def of(
        cls,
        schema: str,
        name: str,
        is_volatile: bool,
        language: str,
        definition: str,
    ) -> StoredFunction:
        if name in _BUILT_IN and (schema == "pg_catalog" or language in _COMPILED):
            # Some are volatile, such as random, and pgcrypto has its own gen_random_uuid.
            return cls(schema.lower(), name, may_write=False, mentions=frozenset())
        words = {word for each in statements(definition, _DIALECT) for word in each.words}
        is_opaque = language not in _COMPILED + _EXAMINED or bool(
            words & {"EXECUTE", UNREADABLE}
        )
        mentions = frozenset(word.rpartition(".")[2].lstrip('"').lower() for word in words)
        return cls(schema.lower(), name.lower(), is_volatile or is_opaque, mentions)


def harmless_names(
    functions: Iterable[StoredFunction], writing_views: Collection[str]
) -> frozenset[str]:
    """Return the names by which a statement can call only functions that cannot write."""
    harmless, writing = set(functions), set[StoredFunction]()
    names = set(writing_views)
    while further := {each for each in harmless if each.may_write or each.mentions & names}:
        harmless -= further
        writing |= further
        names.update(each.name for each in further)
    return (_BUILT_IN | _spellings(harmless)) - _spellings(writing)


def _spellings(functions: Iterable[StoredFunction]) -> set[str]:
    return {name for each in functions for name in (each.name, f"{each.schema}.{each.name}")}
