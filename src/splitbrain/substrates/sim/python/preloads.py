"""Learns from one run which libraries the nodes of later runs can share.

Importing a web framework takes longer than the rest of a short run. A library is preloaded only if
a trial import in a zygote has the same result as its import in every node, and uses nothing that
differs between nodes. The caller records the libraries in the option ``sim-preload``, so that a run
never depends on the runs before it.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from itertools import pairwise
from typing import Final

from splitbrain.errors import Unsupported
from splitbrain.guest import EVERY_VARIABLE
from splitbrain.substrates.sim.python.process import Image, Preloaded, try_preloads

_TRIALS_MAX: Final = 5
_SET_BY_SIMULATOR: Final = "TMPDIR"


class Imports:
    """The libraries that the nodes of one run have imported.

    Attributes:
        image: the nodes' image.
    """

    def __init__(self) -> None:
        self.image = Image()
        self._roots: dict[str, None] = {}
        """The modules that were not imported by another library module, in order."""
        self._fingerprints: dict[str, int | None] = {}
        self._variables = {_SET_BY_SIMULATOR}

    def on_import(self, name: str, is_root: bool, fingerprint: int | None) -> None:
        if self._fingerprints.setdefault(name, fingerprint) != fingerprint:
            self._fingerprints[name] = None
        if is_root:
            self._roots[name] = None

    def on_variable(self, node: str, name: str, reader: str) -> Unsupported | None:
        """Note a change to the environment. Return an error if a preloaded ``reader`` missed it."""
        if name == _SET_BY_SIMULATOR:
            return None
        self._variables |= {name, EVERY_VARIABLE}
        if not reader:
            return None
        return Unsupported(
            f"node {node} sets the environment variable {name}, which {reader} has already read "
            f"while it was preloaded. Remove {reader} from the option sim-preload."
        )

    def preloads(self) -> tuple[str, ...]:
        """Return the modules to preload. The standard library alone is not worth a zygote."""
        roots = [
            name
            for name, following in pairwise((*self._roots, ""))
            if not following.startswith(f"{name}.") and self._fingerprints[name] is not None
        ]
        for _ in range(_TRIALS_MAX):
            if all(_package(name) in sys.stdlib_module_names for name in roots):
                break
            if (kept := self._after_trial(roots)) == roots:
                return tuple(roots)
            roots = kept
        return ()

    def _after_trial(self, roots: Sequence[str]) -> list[str]:
        """Remove each module that fails a trial, and the later modules of its package."""
        results = try_preloads(self.image._replace(preloads=tuple((name,) for name in roots)))
        kept = []
        rejected = set()
        for index, name in enumerate(roots):
            has_ended_trial = index == len(results)  # the later modules were not tried
            disagrees = index < len(results) and not self._agrees(results[index])
            if has_ended_trial or disagrees:
                rejected.add(_package(name))
            if _package(name) not in rejected:
                kept.append(name)
        return kept

    def _agrees(self, result: Preloaded) -> bool:
        return (
            result.is_shareable
            and self._variables.isdisjoint(result.variables)
            and result.fingerprints.items() <= self._fingerprints.items()
        )


def _package(module: str) -> str:
    return module.partition(".")[0]


_observed: Final[ContextVar[Imports | None]] = ContextVar("observed", default=None)


@contextlib.contextmanager
def observing_imports() -> Iterator[Imports]:
    """Collect the imports of the run inside the block."""
    imports = Imports()
    token = _observed.set(imports)
    try:
        yield imports
    finally:
        _observed.reset(token)


def imports_of_run(image: Image) -> Imports:
    """Return the object to which the nodes of a new run report."""
    imports = _observed.get() or Imports()
    imports.image = image
    return imports
