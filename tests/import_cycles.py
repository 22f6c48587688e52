"""Report import cycles between the files of a package. ``make check`` runs this script.

Imports inside functions and under ``TYPE_CHECKING`` are included. The exception is a package's
``__init__`` that loads its public names lazily and imports them only for type checkers. An import
from such a package counts as an import of the module that defines the name. A call of
``import_module`` with a literal name also counts.
"""

from __future__ import annotations

import ast
import sys
from importlib import import_module
from pathlib import Path

import grimp
import networkx

LAZY_PACKAGES = ("splitbrain", "splitbrain.cluster")


def _dynamic_imports(module: str):
    package, *parts = module.split(".")
    path = Path(import_module(package).__path__[0], *parts)
    text = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    if "import_module(" not in text and "from splitbrain import" not in text:
        return
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.ImportFrom) and node.module == "splitbrain":
            homes = sys.modules["splitbrain"]._HOMES
            yield from (homes[each.name] for each in node.names if each.name in homes)
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
            yield from (each.value for each in node.args if isinstance(each, ast.Constant))


def cycles(package: str) -> list[list[str]]:
    """Return one cycle for each group of modules that import each other."""
    everything = grimp.build_graph(package, cache_dir=None)
    at_runtime = grimp.build_graph(package, exclude_type_checking_imports=True, cache_dir=None)
    graph = networkx.DiGraph()
    for module in sorted(everything.modules):
        imports = at_runtime if module in LAZY_PACKAGES else everything
        imported = {
            *imports.find_modules_directly_imported_by(module),
            *_dynamic_imports(module),
        } - {module}
        graph.add_edges_from((module, other) for other in sorted(imported))
    return [
        [source for source, _ in networkx.find_cycle(graph.subgraph(group), min(group))]
        for group in networkx.strongly_connected_components(graph)
        if len(group) > 1
    ]


if __name__ == "__main__":
    found = cycles("splitbrain")
    for cycle in found:
        print("Import cycle:", " -> ".join([*cycle, cycle[0]]))
    if not found:
        print("No import cycles.")
    raise SystemExit(bool(found))
