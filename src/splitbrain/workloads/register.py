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

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.convergence import ConvergenceChecker
from splitbrain.checkers.durability.data_types import Register
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.staleness import StalenessChecker
from splitbrain.checkers.verdict import Checker
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.option import Option, values_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.durability import single_key, with_durability
from splitbrain.workloads.keys import (
    CONVERGE,
    READ_SHARE,
    STALENESS_BOUND,
    FinalReads,
    FinalReadsByAll,
    sliding,
    window,
)

OPTIONS = {
    **window(6),
    "read-share": READ_SHARE.by_default(0.5),
    "promise": Option(
        words="register: linearizable, bounded-staleness or eventual",
        default="linearizable",
        one_of=("linearizable", "bounded-staleness", "eventual"),
    ),
    "staleness-bound": STALENESS_BOUND,
    "converge-seconds": CONVERGE.by_default(2.0),
}


def register(spec: TestSpec) -> Workload:
    """Reads and writes of distinct values on a sliding window of keys."""
    option = values_of(OPTIONS, spec.options)
    reads = option["read-share"]

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("write", unique)

    workload = Workload(
        name="register",
        vocabulary="kv",
        generator=sliding(draw, option),
        final_generator=_final_reads(option),
        client=KvClient,
        checkers=_checkers(option),
        functions=("read", "write"),
        methods=("get", "put"),
    )
    if option["promise"] == "linearizable":
        return workload
    return with_durability(workload, spec, Register(ordered=False), single_key("write"))


def _final_reads(option: Mapping[str, Any]) -> Generator:
    if option["promise"] == "linearizable":
        return FinalReads()
    return FinalReadsByAll(wait_ns=int(option["converge-seconds"] * 1e9))


def _checkers(option: Mapping[str, Any]) -> Mapping[str, Checker]:
    if option["promise"] == "linearizable":
        return {"linearizable": LinearizableChecker(make_model("register"))}
    bounded = option["promise"] == "bounded-staleness"
    return {
        "staleness": StalenessChecker(bound_s=option["staleness-bound"] if bounded else None),
        "convergence": ConvergenceChecker(settle_s=option["converge-seconds"]),
    }


WORKLOADS = {"register": register}
