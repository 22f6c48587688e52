"""The ``cas-register`` workload: reads, writes and compare-and-swaps on single keys.

It uses only five values by default, so that a compare-and-swap sometimes succeeds. Repeated values
make the check expensive, so each key is retired after 100 to 200 operations, or after 20 with an
unknown outcome.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.keys import FinalReads, KeyWindow, sliding_keys
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class CasRegisterOptions(KeyWindow):
    values: int = option(
        5, "Number of distinct values in the cas-register workload.", between=(1, NUMBER_MAX)
    )


OPTIONS = CasRegisterOptions.declarations()


def cas_register(spec: TestSpec) -> Workload:
    """Reads, writes and compare-and-swaps on single keys must be linearizable.

    Clients use only a few distinct values (five by default), so that a compare-and-swap sometimes
    finds the value that it expects and succeeds. Each key is checked separately.
    """
    options = CasRegisterOptions.of(spec)
    values = options.values

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        f = stream.choice(("read", "write", "cas"))
        if f == "read":
            return "read", None
        if f == "write":
            return "write", stream.randrange(values)
        return "cas", [stream.randrange(values), stream.randrange(values)]

    workload = Workload(
        name="cas-register",
        vocabulary="kv",
        generator=sliding_keys(draw, options),
        final_generator=FinalReads(),
        final_reads="any-node",
        client=KvClient,
        checkers={"linearizable": LinearizableChecker(make_model("cas-register"))},
        functions=("read", "write", "cas"),
        client_state=ClientState.STATELESS,
        methods=("get", "put", "cas"),
        answers=frozenset({"cas-mismatch"}),
    )
    witness = write_and_read("write", values - 1, values - 1)
    return with_witness_keys(workload, spec, witness, window=options)


WORKLOADS = {"cas-register": cas_register}
