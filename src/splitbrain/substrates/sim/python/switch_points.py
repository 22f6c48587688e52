"""Marks the points in the user's code at which CPython can switch threads without a profile event.

These are the backward jumps of loops, and calls of C types such as ``dict(entries)``. Each gets a
call of a C function, which ``splitbrain.guest.preemption`` observes.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from typing import Final

from splitbrain.guest.coverage import MARKER

_C_TYPES: Final = frozenset(
    {"bytearray", "bytes", "dict", "float", "frozenset", "int", "list", "set", "str", "tuple"}
)
_LOOPS: Final = ast.For, ast.AsyncFor, ast.While
_REPEATS_CONDITION: Final = sys.version_info < (3, 14)
"""Whether CPython tests a loop's condition again before the backward jump, instead of after it."""
_INLINED_TYPES: Final = frozenset(
    name
    for name, since in {"tuple": (3, 14), "list": (3, 15), "set": (3, 15)}.items()
    if sys.version_info >= since
)
"""CPython compiles a call of these types with a generator expression to a loop without a call."""


def _marked(value: ast.expr) -> ast.expr:
    if isinstance(value, ast.Starred):  # the element of a comprehension, since Python 3.15
        return ast.copy_location(ast.Starred(_marked(value.value), ast.Load()), value)
    return ast.copy_location(ast.Call(ast.Name(MARKER, ast.Load()), [value], []), value)


def _marker(near: ast.stmt) -> ast.stmt:
    return ast.copy_location(
        ast.Expr(_marked(ast.copy_location(ast.Constant(None), near))), near
    )


def _bound_names(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif isinstance(node, ast.arg):
            yield node.arg
        elif isinstance(node, ast.alias):
            yield node.asname or node.name
        elif not isinstance(node, ast.ClassDef):  # a method named set hides nothing
            for child in ast.iter_child_nodes(node):
                if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                    yield child.name


def _continues(node: ast.AST) -> bool:
    return any(isinstance(child, ast.Continue) for child in ast.walk(node))


def _is_inlined(call: ast.Call) -> bool:
    has_generator = len(call.args) == 1 and isinstance(call.args[0], ast.GeneratorExp)
    return has_generator and getattr(call.func, "id", "") in _INLINED_TYPES


class _Marker(ast.NodeTransformer):
    def __init__(self, types: frozenset[str]) -> None:
        self._types = types

    def visit(self, node: ast.AST) -> ast.AST | list[ast.stmt]:
        kept = {
            field: getattr(node, field)
            for field in ("annotation", "returns")
            if hasattr(node, field)
        }
        vars(node).update(dict.fromkeys(kept))  # annotations may be stored as text
        self.generic_visit(node)
        vars(node).update(kept)
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in self._types:
            return node if _is_inlined(node) else _marked(node)
        if isinstance(node, ast.Continue):
            return [_marker(node), node]
        if (
            _REPEATS_CONDITION
            and isinstance(node, ast.While)
            and not isinstance(node.test, ast.Constant)
        ):
            return node if node.orelse or _continues(node) else _rotated(node)
        if isinstance(node, _LOOPS):
            node.body.append(_marker(node))
        elif isinstance(node, ast.ListComp | ast.SetComp):
            node.elt = _marked(node.elt)
        elif isinstance(node, ast.DictComp):
            field = "value" if node.value else "key"  # {**entries for ...} has only a key
            setattr(node, field, _marked(getattr(node, field)))
        return node


def _rotated(loop: ast.While) -> ast.stmt:
    """Repeat the condition at the end, as CPython does. It switches after that second test."""
    again = ast.copy_location(ast.If(loop.test, [_marker(loop)], [ast.Break()]), loop)
    endless = ast.While(ast.Constant(True), [*loop.body, again], [])
    return ast.copy_location(ast.If(loop.test, [endless], []), loop)


def mark_switch_points(tree: ast.Module) -> None:
    _Marker(_C_TYPES.difference(_bound_names(tree))).visit(tree)
    ast.fix_missing_locations(tree)
