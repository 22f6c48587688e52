"""Functions that complete the values of arguments and flags, for click's ``shell_complete``.

Only bundled names are offered. Completing a plugin's names would mean executing the plugin whenever
the user presses Tab.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from splitbrain.runner.catalog import Catalog

Completer = Callable[[click.Context, click.Parameter, str], list[str]]


def choices(*values: str) -> Completer:
    """Return a completer for a fixed set of values."""
    return lambda _context, _parameter, text: _matches(values, text)


def names(table: str) -> Completer:
    """Return a completer for the names in a table of the catalog, such as ``workloads``."""
    return lambda _context, _parameter, text: _matches(getattr(_catalog(), table), text)


def faults(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    """Complete the last name in a comma-separated list of faults."""
    keywords = ("all",) if "," in text else ("all", "none")
    return _list_matches([*_catalog().nemeses, *keywords], text)


def sequences(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    """Complete the last name in a comma-separated list of fault sequences."""
    return _list_matches([*_catalog().sequences, *(() if "," in text else ("all",))], text)


def bugs(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    """Complete the name of a seeded bug."""
    from splitbrain.contracts.instrumented import instruments_of

    systems = (make() for make in _catalog().systems.values())
    return _matches((bug for each in systems for bug in instruments_of(each).bugs), text)


def levels(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    """Complete an isolation level."""
    from splitbrain.checkers.isolation.levels import LEVELS

    return _matches((*LEVELS, "strict-serializable"), text)


def options(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
    """Complete the name in ``NAME=VALUE``, and then the value if the option has fixed choices."""
    from splitbrain.contracts.option import INTERNAL_NAMES

    catalog = _catalog()
    name, equals, value = text.partition("=")
    if not equals:
        keys = (key for key in catalog.options if key not in INTERNAL_NAMES)
        return _matches((f"{key}=" for key in keys), name)
    option = catalog.options.get(catalog.option_key(name))
    if option is None:
        return []
    values = _matches(option.one_of, value) or _list_matches(option.some_of, value)
    return [f"{name}={each}" for each in values]


def files(
    _context: click.Context, _parameter: click.Parameter, text: str
) -> list[CompletionItem]:
    """Let the shell complete a path."""
    from click.shell_completion import CompletionItem

    return [CompletionItem(text, type="file")]


def bundled_files(
    kind: str,
) -> Callable[[click.Context, click.Parameter, str], list[CompletionItem]]:
    """Return a completer for paths and for the names of the bundled drills or experiments."""

    def complete(
        context: click.Context, parameter: click.Parameter, text: str
    ) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        from splitbrain.campaigns.drill.matrix import shipped

        bundled = [CompletionItem(name) for name in _matches(shipped(kind), text)]
        return bundled + files(context, parameter, text)

    return complete


def _catalog() -> Catalog:
    from splitbrain.runner.catalog import builtin

    return builtin()


def _matches(candidates: Iterable[str], prefix: str) -> list[str]:
    return sorted({name for name in candidates if name and name.startswith(prefix)})


def _list_matches(candidates: Iterable[str], text: str) -> list[str]:
    """Complete the last item of a comma-separated list, without repeating earlier items.

    >>> _list_matches(["kill", "partition", "pause"], "pause,pa")
    ['pause,partition']
    """
    *earlier, last = text.split(",")
    unused = (name for name in candidates if name not in earlier)
    return [",".join([*earlier, name]) for name in _matches(unused, last)]
