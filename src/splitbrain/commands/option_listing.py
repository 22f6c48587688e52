"""Formats a catalog's options for ``splitbrain list options`` and docs/reference/options.md."""

from __future__ import annotations

import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from splitbrain.contracts.discovery import Table
from splitbrain.contracts.option import INTERNAL_NAMES, Option
from splitbrain.contracts.settings import SETTINGS
from splitbrain.errors import UnknownName
from splitbrain.runner.catalog import Catalog, builtin_options

_TYPE_NAMES = {bool: "boolean", int: "integer", float: "number", str: "text", tuple: "list"}

COMMON: Final = {
    "keys": "Number of keys in use at the same time",
    "read-share": "Fraction of operations that are reads",
    "txn-length": "Maximum number of steps in a transaction",
    "isolation": "Isolation level that transactions request",
    "read-from": "Which replica serves reads, such as leader or follower",
    "guarantee": "Consistency model to check, such as linearizable or eventual",
    "op-timeout": "Timeout for each client operation, in seconds",
    "driver-retries": "Whether the database driver may resend requests",
    "targets": "Nodes that faults target, such as leader or minority",
    "shapes": "How partitions split the network, such as isolate-leader",
    "binaries": "Directory that contains the server's programs",
    "expected-log": "Regular expression for log lines that are not failures",
    "check-seconds": "Time limit for the checkers",
    "keep-data": "Whether to keep the nodes' data after the run",
}
"""The options that most users need, each with a summary that fits on one line."""


class Entry(msgspec.Struct, frozen=True):
    """One option in the listing.

    Attributes:
        name: the option's standard name.
        systems: the systems that use the option. Empty if it applies to all systems.
        varies: whether its declarations have different defaults, in which case ``option`` has none.
    """

    name: str
    option: Option
    systems: tuple[str, ...] = ()
    varies: bool = False
    is_from_plugin: bool = False

    @property
    def default_text(self) -> str:
        return "depends on the workload" if self.varies else self.option.default_text()

    def to_json(self) -> dict[str, Any]:
        option = self.option
        least, most = option.between or (None, None)
        return {
            "name": self.name,
            "description": option.describe(),
            "owner": option.owner,
            "type": _TYPE_NAMES.get(option.type),
            "values": [value for value in option.one_of or option.some_of if value] or None,
            "minimum": least,
            "maximum": None if most == float("inf") else most,
            "default": option.default,
            "systems": self.systems or None,
        }


def entries(catalog: Catalog, system: str | None = None) -> list[Entry]:
    """Return the public options, or those that apply to ``system``. General options come first."""
    declarations = defaultdict[str, list[Option]](list)
    packages = defaultdict[str, set[str]](set)
    for module, options in builtin_options().by_module().items():
        for name, option in options.items():
            declarations[name].append(option)
            packages[name].add(_package_of(module))
    systems_of = defaultdict[str, set[str]](set)
    for module, factories in Table[Any]("SYSTEMS").by_module().items():
        systems_of[_package_of(module)].update(factories)
    flags = {setting.key for setting in SETTINGS.values()}

    found = []
    for name in dict.fromkeys([*declarations, *catalog.options]):
        if name in INTERNAL_NAMES:
            continue
        option = catalog.options[name]
        if option not in declarations[name]:
            own = msgspec.structs.replace(option, owner=option.owner or "plugins")
            found.append(Entry(name, own, is_from_plugin=True))
            continue
        users = [systems_of[package] for package in packages[name]]
        systems = set[str]().union(*users) if all(users) and name not in flags else set()
        varies = any(other.default != option.default for other in declarations[name])
        option = option.by_default(None) if varies else option
        found.append(Entry(name, option, tuple(sorted(systems)), varies))
    if system is None:
        return found
    if system not in catalog.systems:
        raise UnknownName("system", system, catalog.systems, loaded=catalog.loaded)
    # A plugin's system inherits the options of the bundled system that it extends.
    factory = catalog.systems[system]
    names = {system}
    if isinstance(factory, type):
        for base in factory.__mro__:
            package = _package_of(base.__module__.removeprefix("splitbrain."))
            names.update(systems_of[package])
    return [entry for entry in found if not entry.systems or names.intersection(entry.systems)]


def _package_of(module: str) -> str:
    return ".".join(module.split(".")[:2])


def by_owner(found: Iterable[Entry]) -> dict[str, list[Entry]]:
    """Group the entries by owner, in their original order, and sort each group by name."""
    groups = defaultdict[str, list[Entry]](list)
    for entry in found:
        groups[entry.option.owner].append(entry)
    return {owner: sorted(group, key=lambda each: each.name) for owner, group in groups.items()}


def overview(found: Sequence[Entry], *, is_for_system: bool) -> Iterator[str]:
    """Summarize the common options, and describe those of plugins and of the selected system."""
    specific = [
        entry for entry in found if entry.is_from_plugin or (is_for_system and entry.systems)
    ]
    general_names = {entry.name for entry in found} - {entry.name for entry in specific}
    yield "Common options (set them with --option NAME=VALUE):"
    width = max(map(len, COMMON))
    for name, summary in COMMON.items():
        if name in general_names:
            yield f"  {name:{width}}  {summary}"
    if specific:
        yield ""
        yield from lines(specific)
    yield f"\nAdd --all for all {len(found)} options, with their values and defaults."
    if not is_for_system:
        yield "Add --system NAME for the options of one system."


def lines(found: Iterable[Entry]) -> Iterator[str]:
    """Describe each option in full, under the name of its owner."""
    for number, (owner, group) in enumerate(by_owner(found).items()):
        yield f"\n{owner}:" if number else f"{owner}:"
        for entry in group:
            default = f"; default: {entry.default_text}" if entry.default_text else ""
            yield _wrap(f"{entry.name}  ({entry.option.values_text()}{default})", "  ")
            yield _wrap(entry.option.description, " " * 6)


def _wrap(text: str, indent: str) -> str:
    return textwrap.fill(
        text, 100, initial_indent=indent, subsequent_indent=" " * 6, break_on_hyphens=False
    )
