"""Finds a capability of a bundled substrate, for code that has only the substrate's name."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from splitbrain.contracts.discovery import Table
from splitbrain.contracts.substrate_capabilities import provides
from splitbrain.contracts.substrate_traits import TRAITS

T = TypeVar("T")

_SUBSTRATES = Table[Any]("SUBSTRATES", "substrates")


def substrate_with(capability: Callable[..., T], name: str) -> T | None:
    """Create the named substrate if it is bundled, and its class has the capability."""
    if name not in TRAITS or not provides(_SUBSTRATES[name], capability):
        return None
    substrate: T = _SUBSTRATES[name]()
    return substrate
