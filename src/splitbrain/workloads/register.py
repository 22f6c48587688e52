"""``register``: reads and writes of single keys; every write of a test has a distinct value.

Distinct values make the check linear in the number of operations (zones), so a stale read or a lost
write is found at once, however many operations crashed.

What must hold is an option, for systems that do not promise linearizability:

``promise=linearizable``       each operation takes effect at one moment (the default)
``promise=bounded-staleness``  a read may return a value that was overwritten, but no longer than
                               ``staleness-bound`` seconds ago
``promise=eventual``           reads may return values of any age

Under the latter two all nodes must also agree ``converge-seconds`` after the last write and the last
heal: at the end every worker, each bound to a node, reads every key.  Acknowledged writes must not
be lost under any promise.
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
from splitbrain.workloads.durability import single_key, with_durability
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
    """Reads and writes of distinct values on a sliding window of keys."""
    options = RegisterOptions.of(spec)
    reads = options.read_share

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("write", unique)

    workload = Workload(
        name="register",
        vocabulary="kv",
        generator=sliding_keys(draw, options),
        final_generator=FinalReads(),
        client=KvClient,
        checkers={"linearizable": LinearizableChecker(make_model("register"))},
        functions=("read", "write"),
        methods=("get", "put"),
    )
    if options.promise == "linearizable":
        return workload
    bound_s = options.staleness_bound if options.promise == "bounded-staleness" else None
    workload = msgspec.structs.replace(
        workload,
        final_generator=FinalReadsByAll(wait_ns=int(options.converge_seconds * 1e9)),
        checkers={
            "staleness": StalenessChecker(bound_s=bound_s),
            "convergence": ConvergenceChecker(settle_s=options.converge_seconds),
        },
    )
    return with_durability(workload, spec, Register(ordered=False), single_key("write"))


WORKLOADS = {"register": register}
