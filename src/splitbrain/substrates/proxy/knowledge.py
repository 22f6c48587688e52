"""What a sweep has learned from earlier attempts, and passes to the proxy for the next one."""

from __future__ import annotations

import re

import msgspec


class SqlCatalog(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the text of an SQL statement does not show. All names are in lower case.

    Attributes:
        writing_views: the views that may write when they are queried.
        harmless_functions: all functions of PostgreSQL that cannot write, with and without their
            schemas. If it is empty, the built-in ones in ``sql_functions`` take their place.
    """

    writing_views: frozenset[str] = frozenset()
    harmless_functions: frozenset[str] = frozenset()


class RandomNames(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The signatures with a random part that looks like a word.

    >>> names = RandomNames(patterns={"GET cart:[a-z]{4}": "GET cart:?"})
    >>> names.mask("GET cart:qeta"), names.mask("GET cart:total")
    ('GET cart:?', 'GET cart:total')

    Attributes:
        patterns: regular expressions, each with the signature that replaces its matches.
        constants: the signatures that are kept although they match.
    """

    patterns: dict[str, str] = {}
    constants: frozenset[str] = frozenset()

    def mask(self, signature: str) -> str:
        if signature not in self.constants:
            for pattern, masked in self.patterns.items():
                if re.fullmatch(pattern, signature):
                    return masked
        return signature


NO_CATALOG = SqlCatalog()
NO_RANDOM_NAMES = RandomNames()
