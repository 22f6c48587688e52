"""Decides which lines of a project a diff touches.

A file consists of *units*, which are the statements of the module and of its classes, such as whole
functions. A unit is touched if its syntax has changed, or if it uses a name that a changed unit of any
file defines. That use may be indirect, through the other units of its file, or through the imports
and variables of other files. A changed unit that defines no name touches its whole file.
"""

from __future__ import annotations

import ast
import warnings
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.sweeps.suite.messages import Site
from splitbrain.sweeps.suite.project import SOURCE_DIRECTORIES

_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class _Unit(NamedTuple):
    """``syntax`` includes the heads of the surrounding classes, but no comment or position."""

    statement: ast.stmt
    syntax: str
    lines: range
    defined: frozenset[str]
    used: frozenset[str]


class Changes:
    """The differences between the project in ``root`` and an earlier version.

    Args:
        old_contents: those of each file that may have changed. A new file has none.
    """

    def __init__(self, root: Path, old_contents: Mapping[Path, bytes]) -> None:
        self._root = root
        self._units: dict[Path, Sequence[_Unit] | None] = {}
        self._defining: dict[Path, dict[str, list[_Unit]]] = {}
        self._used: dict[ast.stmt, set[tuple[Path, str]]] = {}
        self._changed: dict[Path, set[str]] = {}
        self._whole_files: set[Path] = set()
        self._names: dict[str, set[Path]] = {}
        """The files whose changed units define each name."""
        self._unmatched: set[Path] = set()
        self._touched: dict[Site, bool] = {}
        for path, old_content in old_contents.items():
            if path.suffix == ".py":
                self._compare(path, _parse(old_content), self._units_of(path))
            else:
                self._unmatched.add(path)

    def _compare(
        self, path: Path, old: Sequence[_Unit] | None, new: Sequence[_Unit] | None
    ) -> None:
        old, new = old or (), new or ()
        changed = {unit.syntax for unit in old} ^ {unit.syntax for unit in new}
        self._changed[path] = changed
        for unit in (*old, *new):
            if unit.syntax in changed:
                self._unmatched.add(path)
                for name in unit.defined:
                    self._names.setdefault(name, set()).add(path)
                if not unit.defined:
                    self._whole_files.add(path)

    def _units_of(self, path: Path) -> Sequence[_Unit] | None:
        if path not in self._units:
            self._units[path] = _parse(path.read_bytes()) if path.is_file() else None
        return self._units[path]

    @property
    def unmatched(self) -> list[str]:
        """The changed files that have touched none of the lines so far."""
        return sorted(str(path.relative_to(self._root)) for path in self._unmatched)

    def keep_unmatched(self, names: Sequence[str]) -> None:
        """Continue from the ``unmatched`` of an earlier sweep."""
        self._unmatched &= {self._root / name for name in names}

    def touch(self, site: Site) -> bool:
        """Whether the changes touch a line. One whose source cannot be found counts as touched."""
        if site not in self._touched:
            path = self._locate(site.path) or self._root / site.path
            self._touched[site] = self._touch(path, site.line)
        return self._touched[site]

    def _locate(self, *names: str, directories: Sequence[Path] = ()) -> Path | None:
        directories = directories or [self._root / parent for parent in SOURCE_DIRECTORIES]
        paths = (directory / name for directory in directories for name in names)
        return next((path for path in paths if path.is_file()), None)

    def _touch(self, path: Path, line: int) -> bool:
        units = [unit for unit in self._units_of(path) or () if line in unit.lines]
        causes = set()
        if not units or path in self._whole_files:
            causes.add(path)
        for unit in units:
            if unit.syntax in self._changed.get(path, ()):
                causes.add(path)
            for name in unit.defined:  # another statement may wrap it
                causes |= self._names.get(name, set()) & {path}
            for name in self._dependencies(path, unit):
                causes |= self._names.get(name, set())
        self._unmatched -= causes
        return bool(causes)

    def _dependencies(self, home: Path, first: _Unit) -> set[str]:
        """Return the names that a unit uses, also indirectly."""
        found = set[tuple[Path, str]]()
        pending = [(home, first)]
        for path, unit in pending:  # the loop also visits those that it appends
            for file, name in self._uses(path, unit) - found:
                found.add((file, name))
                others = self._definitions(file).get(name, ())
                if file != home:
                    others = [
                        each for each in others if not isinstance(each.statement, _DEFINITIONS)
                    ]
                pending += [(file, other) for other in others]
        return {name for _, name in found}

    def _uses(self, path: Path, unit: _Unit) -> set[tuple[Path, str]]:
        """Return each name that a unit uses directly, with the file that may define it."""
        if unit.statement not in self._used:
            own = {(path, name) for name in unit.used}
            self._used[unit.statement] = own | set(self._imports(path, unit.statement))
        return self._used[unit.statement]

    def _definitions(self, path: Path) -> Mapping[str, Sequence[_Unit]]:
        if path not in self._defining:
            self._defining[path] = defaultdict(list)
            for unit in self._units_of(path) or ():
                for name in unit.defined:
                    self._defining[path][name].append(unit)
        return self._defining[path]

    def _imports(self, path: Path, statement: ast.stmt) -> Iterator[tuple[Path, str]]:
        """Yield each name that a statement imports from a file of the project, with that file."""
        for node in ast.walk(statement):
            if isinstance(node, ast.ImportFrom):
                module = (node.module or "__init__").replace(".", "/")
                package = path.parents[node.level - 1 : node.level] if node.level else ()
                file = self._locate(
                    f"{module}.py", f"{module}/__init__.py", directories=package
                )
                if file is not None:
                    yield from ((file, alias.name) for alias in node.names)


def _parse(content: bytes) -> list[_Unit] | None:
    try:
        with warnings.catch_warnings(action="ignore"):
            return list(_units_in(ast.parse(content).body))
    except (SyntaxError, ValueError, RecursionError):
        return None


def _units_in(
    body: Sequence[ast.stmt], classes: Sequence[ast.ClassDef] = ()
) -> Iterator[_Unit]:
    heads: list[ast.AST] = []
    for owner in classes:
        heads += [
            ast.Constant(owner.name),
            *owner.decorator_list,
            *owner.bases,
            *owner.keywords,
        ]
    for statement in body:
        if isinstance(statement, ast.ClassDef):
            yield from _units_in(statement.body, [*classes, statement])
            continue
        is_text = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
        if is_text and not classes:
            continue
        lines = range(statement.lineno, (statement.end_lineno or statement.lineno) + 1)
        for part in _parts_of(statement):
            defined = set(_defined_by(part))
            is_plain_method = isinstance(part, _DEFINITIONS) and not part.name.startswith("__")
            if classes and not is_plain_method:  # its users may name only the class
                defined.add(classes[-1].name)
            nodes = (*heads, part)
            used = frozenset(name for node in nodes for name in _used_by(node))
            yield _Unit(part, "".join(map(ast.dump, nodes)), lines, frozenset(defined), used)


def _parts_of(statement: ast.stmt) -> list[ast.stmt]:
    """Each name of an import is a unit, so that adding one does not change the others."""
    if isinstance(statement, ast.ImportFrom):
        module, level = statement.module, statement.level
        return [ast.ImportFrom(module, [name], level) for name in statement.names]
    return [statement]


def _defined_by(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield node.name
        case ast.alias() if node.name != "*":
            yield node.asname or node.name.partition(".")[0]
        case ast.Name(ctx=ast.Store()):
            yield node.id
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _defined_by(child)


def _used_by(node: ast.AST) -> Iterator[str]:
    for part in ast.walk(node):
        if isinstance(part, ast.Name):
            yield part.id
        elif isinstance(part, ast.Attribute):
            yield part.attr
        elif isinstance(part, ast.alias):
            yield part.name
