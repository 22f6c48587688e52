"""The ``register`` workload: reads and writes on single keys, with a unique value per write.

Unique values allow a linear-time check (zones), which finds stale reads and lost writes quickly
however many operations have an unknown outcome.

An option selects the guarantee to check, for systems that are not linearizable:

``guarantee=linearizable``       Each operation takes effect atomically (the default).
``guarantee=read-after-write``   A read returns the last acknowledged write, or a newer one.
``guarantee=bounded-staleness``  A read may return a value that was overwritten at most
                                 ``staleness-bound`` seconds earlier.
``guarantee=eventual``           A read may return a value of any age.

With the last two, all nodes must also agree within ``converge-seconds`` of the last write and the
last heal. By default, that is at least the staleness bound and an explicit ``catch-up-seconds``. To
check this, every worker reads every key from its node at the end. Acknowledged writes must never be
lost, whichever guarantee is selected.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.workloads.convergence import ConvergenceChecker
from splitbrain.checkers.workloads.durability import Register
from splitbrain.checkers.workloads.read_after_write import (
    READ_AFTER_WRITE,
    ReadAfterWriteChecker,
)
from splitbrain.checkers.workloads.staleness import StalenessChecker
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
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
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class RegisterOptions(
    KeyWindow, ConsistencyOptions, StalenessOptions, ReadShare, ConvergenceOptions
):
    read_share = 0.5


OPTIONS = RegisterOptions.declarations()

_WITNESS_VALUE: Final = 127
"""It fits in a signed byte, because a store may support only the small values of a short run."""


def register(spec: TestSpec) -> Workload:
    """Reads and writes on single keys must be linearizable (the guarantee is configurable).

    Every write has a unique value, which makes the check fast. Use the ``guarantee`` option to
    check read-after-write consistency, bounded staleness or eventual consistency instead of
    linearizability. Whichever guarantee is checked, acknowledged writes must never be lost.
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
        client_state=ClientState.STATELESS,
        methods=("get", "put"),
    )
    default = spec.level if spec.level in ("eventual", READ_AFTER_WRITE) else "linearizable"
    promise = RegisterOptions.given(spec).guarantee or default
    witness = write_and_read("write", _WITNESS_VALUE, _WITNESS_VALUE)
    if promise == READ_AFTER_WRITE:
        workload = msgspec.structs.replace(
            workload,
            final_generator=FinalReadsByAll(),
            final_reads="every-node",
            checkers={READ_AFTER_WRITE: ReadAfterWriteChecker()},
        )
    if promise in ("linearizable", READ_AFTER_WRITE):
        return with_witness_keys(workload, spec, witness, window=options)
    bound_s = options.staleness_bound if promise == "bounded-staleness" else None
    settle_s = options.converge_seconds
    if default == "eventual" and RegisterOptions.given(spec).converge_seconds is None:
        settle_s = DurabilityOptions.of(spec).catch_up_seconds  # the system promises no bound
    early_s = settle_s
    if RegisterOptions.given(spec).converge_seconds is None:
        catch_up_s = DurabilityOptions.given(spec).catch_up_seconds
        settle_s = max(settle_s, bound_s or 0.0, catch_up_s or 0.0)
    workload = msgspec.structs.replace(
        workload,
        final_generator=FinalReadsByAll(wait_ns=int(settle_s * 1e9)),
        final_wait_s=settle_s,
        final_reads="every-node",
        checkers={
            "staleness": StalenessChecker(bound_s=bound_s),
            "convergence": ConvergenceChecker(settle_s=settle_s, early_s=early_s),
        },
    )
    workload = with_durability(workload, spec, Register(ordered=False), single_key("write"))
    lag_s = max(settle_s, bound_s or 0.0)
    return with_witness_keys(
        workload, spec, witness, may_lag=True, allowed_lag_s=lag_s, window=options
    )


WORKLOADS = {"register": register}
