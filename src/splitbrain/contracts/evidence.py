"""What a run observed, so that a system names only the explanations that fit."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Protocol, runtime_checkable

import msgspec

from splitbrain.checkers.verdict import Anomaly
from splitbrain.contracts.spec import TestSpec


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """An anomaly and the faults before it. A field is None if it is unknown.

    A system's ``explain`` method receives it if it has the keyword-only parameter ``evidence``.

    Attributes:
        anomaly: the anomaly to explain.
        faults: the kinds of faults that struck before it. They are unknown for existing servers.
        leader_faults: those that may have struck the leader, and ended at most 5 s before it.
    """

    anomaly: Anomaly | None = None
    faults: frozenset[str] | None = None
    leader_faults: frozenset[str] | None = None

    def may_follow(self, *faults: str, on_leader: bool = False) -> bool:
        """Return whether one of these kinds may be in ``faults``, or in ``leader_faults``."""
        struck = self.leader_faults if on_leader else self.faults
        return struck is None or not struck.isdisjoint(faults)


@runtime_checkable
class HasPublishedBugs(Protocol):
    """A system whose bug tracker has reports that a user should compare with a new anomaly."""

    def similar_bugs(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str], evidence: Evidence
    ) -> str:
        """Describe the published bugs of this version that have such symptoms, or return "".

        A new bug can have the same symptoms, so ``explain`` must not name these.
        """


def call_explain(
    explain: Callable[..., str],
    spec: TestSpec,
    kind: str,
    settings: Mapping[str, str] | None,
    evidence: Evidence,
) -> str:
    parameter = inspect.signature(explain).parameters.get("evidence")
    if parameter is not None and parameter.kind is parameter.KEYWORD_ONLY:
        return explain(spec, kind, settings, evidence=evidence)
    return explain(spec, kind, settings)
