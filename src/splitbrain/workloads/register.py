"""The ``register`` workload: reads and writes on single keys, with a unique value per write.

Unique values allow a linear-time check (zones), which finds stale reads and lost writes quickly
however many operations have an unknown outcome.

An option selects the guarantee to check, for systems that are not linearizable:

``guarantee=linearizable``       Each operation takes effect atomically (the default).
``guarantee=bounded-staleness``  A read may return a value that was overwritten at most
                                 ``staleness-bound`` seconds earlier.
``guarantee=eventual``           A read may return a value of any age.

With the last two, all nodes must also agree within ``converge-seconds`` of the last write and the
last heal. To check this, every worker reads every key from its node at the end. Acknowledged writes
must never be lost, whichever guarantee is selected.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.checkers.convergence import ConvergenceChecker
from splitbrain.checkers.durability import Register
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.staleness import StalenessChecker
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.durability import DurabilityOptions, single_key, with_durability
from splitbrain.workloads.keys import (
    ConvergenceOptions,
    FinalReads,
    FinalReadsByAll,
    KeyWindow,
    ReadShare,
    StalenessOptions,
    sliding_keys,
)


class RegisterOptions(
    KeyWindow, ConsistencyOptions, StalenessOptions, ReadShare, ConvergenceOptions
):
    read_share = 0.5


OPTIONS = RegisterOptions.declarations()


def register(spec: TestSpec) -> Workload:
    """Reads and writes on single keys must be linearizable (the guarantee is configurable).

    Every write has a unique value, which makes the check fast. Use the ``guarantee`` option to
    check bounded staleness or eventual consistency instead of linearizability. Whichever guarantee
    is checked, acknowledged writes must never be lost.
    """
    options = RegisterOptions.of(spec)
    reads = options.read_share

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("write", unique)

    workload = Workload(
        name="register",
        vocabulary="kv",
        generator=sliding_keys(draw, options),
        final_generator=FinalReads(),
        final_reads="any-node",
        client=KvClient,
        checkers={"linearizable": LinearizableChecker(make_model("register"))},
        functions=("read", "write"),
        methods=("get", "put"),
    )
    default = "eventual" if spec.level == "eventual" else "linearizable"
    promise = RegisterOptions.given(spec).promise or default
    if promise == "linearizable":
        return workload
    bound_s = options.staleness_bound if promise == "bounded-staleness" else None
    settle_s = options.converge_seconds
    if default == "eventual" and RegisterOptions.given(spec).converge_seconds is None:
        settle_s = DurabilityOptions.of(spec).catch_up_seconds  # the system promises no bound
    workload = msgspec.structs.replace(
        workload,
        final_generator=FinalReadsByAll(wait_ns=int(settle_s * 1e9)),
        final_reads="every-node",
        checkers={
            "staleness": StalenessChecker(bound_s=bound_s),
            "convergence": ConvergenceChecker(settle_s=settle_s),
        },
    )
    return with_durability(workload, spec, Register(ordered=False), single_key("write"))


WORKLOADS = {"register": register}
