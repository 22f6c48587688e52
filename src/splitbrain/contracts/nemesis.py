"""The nemesis: the process of a test that injects faults, and the packages it is composed of."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

import msgspec

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.generator import Generator
from splitbrain.history.op import Op


class Nemesis(Protocol):
    """Carries out nemesis operations.

    An invocation's and a completion's value are {"id", "fault", "targets", "parameters"}; the
    completion adds "proof": a list of ``Proof`` as JSON objects.
    """

    @property
    def functions(self) -> frozenset[str]:
        """The ``f`` that it understands."""

    async def setup(self) -> None:
        """Before the first operation."""

    async def invoke(self, op: Op) -> Op:
        """Inject or heal a fault, and return what was observed of it."""

    async def teardown(self) -> None:
        """Heal all remaining faults."""


class FaultPackage(msgspec.Struct, frozen=True, kw_only=True):
    """One family of faults, ready to be composed with others.

    Attributes:
        name: as in ``--nemesis NAME``.
        faults: the kinds that it injects; each must be proven effective at least once.
        nemesis: carries out the operations.
        generator: yields nemesis operations at its own pace, for ever.
        final_generator: heals all faults that may still be in force.
        legend: the ``f`` of a start -> how the report calls it.
        waits: says whether an operation mostly waits for its effect; such an operation runs
            concurrently with others, and does not delay them.
    """

    name: str
    faults: frozenset[Fault]
    nemesis: Nemesis
    generator: Generator
    final_generator: Generator | None
    legend: Mapping[str, str] = {}
    waits: Callable[[Op], bool] | None = None
