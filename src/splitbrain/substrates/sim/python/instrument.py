"""Compiles the user's modules with a coverage counter at the start of each block.

A *block* is a run of statements inside a function that always execute together, unless one raises.
Its counter is one byte, set by one inserted assignment. That is much cheaper than tracing, and
works in the same way in every Python version. A block's coverage point is named ``FILE:LINE``.
"""

from __future__ import annotations

import ast
import functools
import marshal
import os
import sys
import warnings
import zlib
from importlib.util import decode_source
from typing import Final, NamedTuple

from splitbrain.env.coverage import Visits
from splitbrain.guest.channel import COVERAGE_BYTES, MARSHAL_VERSION
from splitbrain.guest.coverage import file_label
from splitbrain.substrates.sim.python.switch_points import mark_switch_points
from splitbrain.substrates.tools.syscalls import memfd_create

_BRANCHING: Final = (
    ast.If, ast.For, ast.AsyncFor, ast.While, ast.Try, ast.TryStar, ast.With, ast.AsyncWith,
    ast.Match,
)  # fmt: skip
_DESCRIPTION_MAX: Final = 120
_CODE_MARSHAL_VERSION: Final = (
    marshal.version if sys.version_info >= (3, 14) else MARSHAL_VERSION
)
"""Since Python 3.14, code contains constant slices, which the channel's version cannot store.

The result depends on reference counts, but those of newly compiled code are the same in every run.
"""


class _Compiled(NamedTuple):
    """An instrumented module.

    Attributes:
        counters: the built-in name under which the code expects its counters.
        blocks: the line number and source text of each block, in the order of the counters.
        named_points: the literal names in its calls of ``sometimes``.
    """

    code: bytes
    counters: str
    blocks: tuple[tuple[int, str], ...]
    named_points: tuple[str, ...]


def _add_counters(node: ast.AST, counters: str, lines: list[int], in_function: bool) -> None:
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    in_function = is_function or (in_function and not isinstance(node, ast.ClassDef))
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            _add_counters(child, counters, lines, in_function)
    if not in_function:
        return
    for field in ("body", "orelse", "finalbody"):
        body: list[ast.stmt] = getattr(node, field, [])
        first = int(is_function and ast.get_docstring(node) is not None)  # type: ignore[arg-type]
        statements, starts_block = body[:first], True
        for statement in body[first:]:
            if starts_block:
                counter = ast.parse(f"{counters}[{len(lines)}] = 1").body[0]
                for part in ast.walk(counter):
                    ast.copy_location(part, statement)
                statements.append(counter)
                lines.append(statement.lineno)
            statements.append(statement)
            starts_block = isinstance(statement, _BRANCHING)
        body[:] = statements


def _named_points(tree: ast.AST) -> tuple[str, ...]:
    return tuple(
        name.value
        for call in ast.walk(tree)
        if isinstance(call, ast.Call)
        and getattr(call.func, "attr", getattr(call.func, "id", "")) == "sometimes"
        for name in (
            *call.args[1:2],
            *(keyword.value for keyword in call.keywords if keyword.arg == "name"),
        )
        if isinstance(name, ast.Constant) and isinstance(name.value, str)
    )


@functools.lru_cache(maxsize=2048)
def _compile(path: str, source: bytes) -> _Compiled | None:
    counters = f"__splitbrain_{zlib.crc32(os.fsencode(path)):08x}{zlib.crc32(source):08x}__"
    numbers: list[int] = []
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(source, path)
            _add_counters(tree, counters, numbers, False)
            mark_switch_points(tree)
            code = compile(tree, path, "exec", dont_inherit=True, optimize=0)
    except (SyntaxError, ValueError, RecursionError):
        return None
    lines = decode_source(source).split("\n")
    blocks = tuple((number, lines[number - 1].strip()[:_DESCRIPTION_MAX]) for number in numbers)
    return _Compiled(
        marshal.dumps(code, _CODE_MARSHAL_VERSION), counters, blocks, _named_points(tree)
    )


class Coverage:
    """The coverage counters of one run, in a file that all of its processes map."""

    def __init__(self) -> None:
        self.fd = memfd_create("coverage")
        os.ftruncate(self.fd, COVERAGE_BYTES)
        self._modules: dict[str, tuple[str, int, _Compiled]] = {}
        self._used = 0

    def compile(
        self, path: str, module: str, source: bytes
    ) -> tuple[bytes, str, int, int] | None:
        """Return the code, the name of its counters, and their range in the file.

        Return None if the source does not compile, or if the file has no room for its counters.
        """
        compiled = _compile(path, source)
        if compiled is None:
            return None
        if compiled.counters not in self._modules:
            if self._used + len(compiled.blocks) > COVERAGE_BYTES:
                return None
            self._modules[compiled.counters] = file_label(path, module), self._used, compiled
            self._used += len(compiled.blocks)
        start = self._modules[compiled.counters][1]
        return compiled.code, compiled.counters, start, start + len(compiled.blocks)

    def close(self, visits: Visits) -> None:
        """Record every block in ``visits``, and count those that were reached."""
        counters = os.pread(self.fd, self._used, 0)
        os.close(self.fd)
        for label, start, compiled in sorted(self._modules.values()):
            for (line, text), is_reached in sorted(
                zip(compiled.blocks, counters[start:], strict=False)
            ):
                visits.declared[f"{label}:{line}"] = text
                if is_reached:
                    visits.counts[f"{label}:{line}"] = 1
            for name in compiled.named_points:
                visits.declared.setdefault(name, f"sometimes({name!r})")
