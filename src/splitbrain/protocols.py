"""The optional methods of a ``Deployment``, as protocols for type checkers.

Defining a method is enough to enable its feature. If you also list its protocol after the base
class, mypy checks the method's parameters and result, and splitbrain rejects the plugin if the
method is missing. ``MaybeAwaitable[T]`` is the result of a ``def`` or an ``async def`` that returns
``T``.
"""

from splitbrain.contracts.deployment import (
    AppliedSettings,
    Cleanup,
    Initialization,
    JoiningProgram,
    Launch,
    LeaderCheck,
    Leaders,
    LeaderTransfer,
    Membership,
    Namespace,
    Preflight,
    Readiness,
    ReplicaContents,
    SavedData,
    ServerSettings,
    ServerTime,
    ServerVersion,
    Sessions,
    Startup,
)

__all__ = [
    "AppliedSettings",
    "Cleanup",
    "Initialization",
    "JoiningProgram",
    "Launch",
    "LeaderCheck",
    "LeaderTransfer",
    "Leaders",
    "Membership",
    "Namespace",
    "Preflight",
    "Readiness",
    "ReplicaContents",
    "SavedData",
    "ServerSettings",
    "ServerTime",
    "ServerVersion",
    "Sessions",
    "Startup",
]
