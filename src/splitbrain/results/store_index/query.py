"""The syntax of search queries.

    register etcd                words or word prefixes, in any order
    "stale read"                 an exact phrase
    system:etcd fault:partition  fields; a trailing * matches any suffix
    -verdict:valid               a leading minus excludes matches

Case and punctuation are ignored.

    >>> entry = StoreEntry(kind="run", path="register/1", name="register", verdict="invalid",
    ...                    sentence="INVALID: stale read on key 17", system="etcd", seed=7)
    >>> [matches(parse(query), entry, text_of(entry)) for query in
    ...  ("stale etcd", '"key 17" -system:redis', "verdict:valid", "seed:7*", "-stale")]
    [True, True, False, True, False]
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from difflib import get_close_matches
from typing import Final

import msgspec

from splitbrain.results.store_index.entries import StoreEntry
from splitbrain.results.text import shorten, split_details, utc_text
from splitbrain.results.verdict_layout import Label

FIELDS: Final[Mapping[str, Callable[[StoreEntry], Iterable[str]]]] = {
    "kind": lambda entry: (entry.kind,),
    "name": lambda entry: (entry.name,),
    "workload": lambda entry: (entry.name,) if entry.kind == "run" else (),
    "verdict": lambda entry: ("running" if entry.running else entry.verdict,),
    "system": lambda entry: entry.system.split(", "),
    "on": lambda entry: entry.substrate.split(", "),
    "fault": lambda entry: entry.faults or ("",),
    "bug": lambda entry: entry.bug.split(", "),
    "seed": lambda entry: ("" if entry.seed is None else str(entry.seed),),
    "commit": lambda entry: (entry.commit,),
    "date": lambda entry: (utc_text(entry.time_s, "%Y-%m-%dT%H:%M:%S"),),
    "in": lambda entry: (entry.part_of, entry.path),
}
"""The values of each field. A run without faults has an empty value, matched by ``fault:""``."""
_PREFIX_FIELDS: Final = frozenset({"commit", "date", "in"})
"""Fields that always match by prefix."""
_TERM: Final = re.compile(r'(-?)(?:([a-zA-Z]+):(?=\S))?(?:"([^"]*)("?)|(\S+))')
_PUNCTUATION: Final = re.compile(r"[\W_]+")
_LENGTH_MAX: Final = 2_000


class Term(msgspec.Struct, frozen=True):
    """One search term.

    Attributes:
        field: the field to match, or empty to match words anywhere.
        value: the normalized value.
        is_prefix: whether the value only has to be a prefix.
        is_negated: whether matching entries are excluded.
    """

    field: str
    value: str
    is_prefix: bool = True
    is_negated: bool = False


class BadQuery(ValueError):
    """The query is invalid. The message gives the reason."""


def parse(query: str) -> Sequence[Term]:
    """Parse a query into terms. An empty query has none.

    Raises:
        BadQuery: the query is invalid.
    """
    if len(query) > _LENGTH_MAX:
        raise BadQuery(f"the query is too long: the limit is {_LENGTH_MAX} characters")
    terms = [term for match in _TERM.finditer(query) if (term := _term(match)) is not None]
    if not terms and query.strip():
        raise BadQuery(f"the query {shorten(query.strip(), 40)} contains no words")
    return terms


def _term(match: re.Match[str]) -> Term | None:
    minus, field, quoted, closing_quote, unquoted = match.groups()
    if quoted is not None and not closing_quote:
        raise BadQuery(
            f'missing closing quotation mark in the search term "{shorten(quoted, 40)}'
        )
    if not field:
        words = _normalized(quoted if unquoted is None else unquoted)
        return Term("", words, is_negated=bool(minus)) if words else None
    name = field.lower()
    if name not in FIELDS:
        similar = get_close_matches(name, FIELDS, 1)
        remedy = (
            f"did you mean {similar[0]}?" if similar else f"the fields are {', '.join(FIELDS)}"
        )
        text = match[0].removeprefix("-").replace('"', "")
        raise BadQuery(
            f"unknown field {shorten(field, 40)} ({remedy}). "
            f'To search for this text, quote it: "{shorten(text, 40)}"'
        )
    value = (quoted if unquoted is None else unquoted).casefold()
    has_star = unquoted is not None and value.endswith("*")
    is_prefix = has_star or (name in _PREFIX_FIELDS and bool(value))
    return Term(name, value.removesuffix("*") if has_star else value, is_prefix, bool(minus))


def matches(terms: Iterable[Term], entry: StoreEntry, text: str) -> bool:
    """Whether an entry matches all terms. ``text`` is the result of ``text_of``."""
    return all(_matches_term(term, entry, text) != term.is_negated for term in terms)


def _matches_term(term: Term, entry: StoreEntry, text: str) -> bool:
    if not term.field:
        return f" {term.value}" in text
    values = (value.casefold() for value in FIELDS[term.field](entry))
    if term.is_prefix:
        return any(value.startswith(term.value) for value in values)
    return term.value in values


def text_of(entry: StoreEntry) -> str:
    """Return an entry's searchable text, with a space before each word.

    Paths, commits and the figures of the test are omitted, because they are full of digits and would
    match almost any number.
    """
    parts = [entry.kind, entry.name, entry.system, entry.substrate, *entry.faults, entry.bug]
    evidence, _ = split_details(entry.details)
    texts = (text for label, text in evidence if label not in (Label.TESTED, Label.UNTESTED))
    parts += [entry.verdict, entry.sentence, *texts, entry.problem]
    return f" {_normalized(' '.join(parts))}"


def _normalized(text: str) -> str:
    return _PUNCTUATION.sub(" ", text.casefold()).strip()
