"""What a test is, as pure data: enough to run it again, and on ``sim`` to run it identically.

>>> spec = TestSpec(workload="register", substrate="sim", seed=7)
>>> spec.nodes
('n1', 'n2', 'n3', 'n4', 'n5')
"""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import msgspec

FORMAT = 1
"""Version of a run directory's layout; a reader refuses a higher one (NewerStore)."""

Scalar = str | int | float | bool


class ScheduledFault(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One line of ``faults.jsonl``, and of a schedule file: a fault at a time.

    Attributes:
        time_ns: nanoseconds since the test began.
        f: the nemesis function, such as ``start-partition`` or ``stop-kill``.
        targets: node names, or role words (``leader``, ``follower``) resolved when it happens.
        parameters: what else the fault needs, such as ``{"cut": [["n1", "n2"]]}``.
        id: joins a start and its stop.
    """

    time_ns: int
    f: str
    targets: tuple[str, ...] = ()
    parameters: Mapping[str, Any] = {}
    id: str = ""


class ScriptedOperation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A client's operation at a time, in place of the workload's random ones.

    Attributes:
        time_ns: nanoseconds since the test began; it comes later if its worker is busy.
        worker: who does it, from 0; worker w is bound to node w, modulo their number.
        f: the function, such as ``read``.
        index: of the invocation in the history that it comes from, by which clients vary what they do,
            for instance whether they scan; -1: as in the new history.
    """

    time_ns: int
    worker: int = 0
    f: str
    key: Any = None
    value: Any = None
    index: int = -1


class LeftOut(msgspec.Struct, frozen=True, kw_only=True):
    """A scheduled fault that the test does without, as ``--skip-unsupported`` allows.

    Attributes:
        fault: as it was scheduled; its stop is left out with it.
        lacks: what it needs, such as ``loss``.
        why: what would make that possible.
    """

    fault: ScheduledFault
    lacks: str
    why: str


def _released_attribute(name: str) -> property:
    """An attribute of ``TestSpec`` that only old programs use; ``_compat`` computes it."""
    return property(
        lambda spec: getattr(import_module("splitbrain._compat.contracts"), name)(spec)
    )


class TestSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Names and options of everything in one test.

    Attributes:
        nodes: names of the nodes of the testbed, in order.
        concurrency: number of workers (threads, in Jepsen's words).
        rate_hz: invocations a second over all workers; 0 means as fast as they can.
        time_limit_s: length of the main phase, in seconds of the substrate's clock.
        nemesis: fault packages asked for by name; empty for none.
        nemesis_interval_s: mean seconds between nemesis operations; None: 5 election timeouts.
        bugs: seeded bugs switched on in the system.
        options: everything else by name (``scale``, ``op-timeout``, knobs, workload options).
        schedule: faults at fixed times instead of, or beside, random ones.
        left_out: faults of the schedule's file that the substrate lacks, and that were left out.
        operations: what clients do in the main phase, if the workload is not to draw it.
        load: plug-in files.
        topology: which sites the nodes stand in, such as ``3dc``; empty: all are in one.
        vocabulary: what the workload speaks; filled in when its name is resolved.
        level: the isolation level by which transactions are judged: the one that was asked for, else
            what the system promises; filled in likewise, and empty where that follows from options.
        timestamps: whether the system's transactions tell theirs; filled in likewise.
    """

    workload: str
    system: str = "minitikv"
    substrate: str = "local"
    nodes: tuple[str, ...] = ("n1", "n2", "n3", "n4", "n5")
    concurrency: int = 10
    rate_hz: float = 100.0
    time_limit_s: float = 60.0
    nemesis: tuple[str, ...] = ()
    nemesis_interval_s: float | None = None
    seed: int = 0
    bugs: tuple[str, ...] = ()
    options: Mapping[str, Scalar] = {}
    schedule: tuple[ScheduledFault, ...] = ()
    left_out: tuple[LeftOut, ...] = ()
    operations: tuple[ScriptedOperation, ...] = ()
    load: tuple[str, ...] = ()
    topology: str = ""
    vocabulary: str = "kv"
    level: str = ""
    timestamps: bool = True
    format: int = FORMAT

    driven = _released_attribute("driven")
    per_node = _released_attribute("per_node")
