"""An operation that may have taken effect is never reported as a definite failure.

The stores use the real transaction rules or a dict. Each request in turn is served, rejected, lost
or delayed, or loses its response. Delayed requests can arrive after the client has given up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, get_args

from hypothesis import Phase, example, find, given, settings
from hypothesis import strategies as st

from splitbrain.cluster import messages as m
from splitbrain.cluster.bugs import with_bugs
from splitbrain.cluster.client.balancer import Trip
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.options import ClientOptions, CommitPath, TxnOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages.region import Epoch, Region
from splitbrain.env.random import Random
from splitbrain.errors import Definite, Undetermined
from tests.cluster.mvcc.bench import Bench

from .scripted import NODES, PEERS, Scripted, region_error

REJECTIONS = {
    "refused": ConnectionError(),
    "no leader": m.NotLeader(),
    "stale": m.StaleCommand(),
    "busy": m.ServerIsBusy(),
    "too large": m.EntryTooLarge(),
}
"""Responses that prove that the request was not applied."""
UNKNOWN_OUTCOMES = {
    "timeout": TimeoutError(),
    "cut": EOFError(),
    "undetermined": m.UndeterminedResult(),
    "other": m.OtherError("?"),
}
"""Responses that leave the outcome unknown."""
FATES = st.one_of(
    st.sampled_from([("served", ""), ("overtaken", "")]),
    st.tuples(st.just("refused"), st.sampled_from(list(REJECTIONS))),
    st.tuples(
        st.sampled_from(["answer lost", "lost", "late"]),
        st.sampled_from(list(UNKNOWN_OUTCOMES)),
    ),
)
"""What happens to each request in turn. The last entry applies to all later requests."""
FATE_LISTS = st.lists(FATES, min_size=1, max_size=8)
SERVED = [("served", "")]


class FaultyNetwork(Scripted):
    """A network that loses and delays requests. ``serve`` produces the stores' responses.

    Attributes:
        on_overtaken: runs another client while an "overtaken" request is in flight.
    """

    def __init__(self, serve: Callable[[Any], Any], fates: Sequence[tuple[str, str]]) -> None:
        super().__init__(self._apply_fate)
        self._serve = serve
        self._fates = list(fates)
        self._delayed: list[Any] = []
        self._healed = False
        self.on_overtaken: Callable[[], Any] = lambda: asyncio.sleep(0)
        self.pd_regions = lambda: (
            Region(1, b"", b"m", Epoch(1, 2), PEERS),
            Region(2, b"m", b"", Epoch(1, 2), PEERS),
        )

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        while self._fates[0][0] == "overtaken" and not isinstance(
            request, m.PdRequest.__args__
        ):
            remaining, self._fates = self._fates[1:] or SERVED, SERVED
            await self.on_overtaken()
            self._fates = SERVED if self._healed else remaining
        return await super().call(node, request, timeout_s=timeout_s)

    def _apply_fate(self, node: str, request: Any) -> Any:
        fate, name = self._fates.pop(0) if len(self._fates) > 1 else self._fates[0]
        if fate == "served":
            self.deliver_delayed(1)
            return self._serve(request)
        if fate == "late":
            self._delayed.append(request)
        if fate == "answer lost":
            self._serve(request)
        cause = (REJECTIONS if fate == "refused" else UNKNOWN_OUTCOMES)[name]
        if isinstance(cause, Exception):
            return cause
        return region_error(request, cause)

    def deliver_delayed(self, count: int = -1) -> None:
        """Deliver this many delayed requests, or all of them by default."""
        while self._delayed and count:
            self._serve(self._delayed.pop(0))
            count -= 1

    def heal(self) -> None:
        """Serve all further requests normally."""
        self._fates, self._healed = SERVED, True


# -- raw -----------------------------------------------------------------------------------------

OPERATIONS: dict[str, Callable[[RawClient], Any]] = {
    "put": lambda one: one.put(b"a", b"1"),
    "delete": lambda one: one.delete(b"a"),
    "cas": lambda one: one.cas(b"a", b"0", b"1"),
    "failing cas": lambda one: one.cas(b"a", b"9", b"1"),
    "batch put": lambda one: one.batch_put([(b"a", b"1"), (b"x", b"1")]),
    "batch delete": lambda one: one.batch_delete([b"a", b"x"]),
}


class RawStore:
    """A two-key store that counts the requests that modified it."""

    def __init__(self) -> None:
        self.keys = {b"a": b"0", b"x": b"0"}
        self.changes = 0

    def serve(self, request: Any) -> Any:
        if isinstance(request, m.RawCas):
            value = self.keys.get(request.key)
            if value != request.previous:
                return m.RawCasReply(False, value)
        self.changes += 1
        return (
            m.RawCasReply(True)
            if isinstance(request, m.RawCas)
            else region_error(request, None)
        )


def run_raw(name: str, fates: Sequence[tuple[str, str]], *bugs: str) -> tuple[str, int]:
    """Return the operation's outcome and the number of requests that took effect."""
    store = RawStore()
    network = FaultyNetwork(store.serve, fates)

    async def main() -> str:
        stream = Random(1).stream("client")
        regions = RegionClient(network, network, NODES, stream, ClientOptions(), encoded=False)
        client = with_bugs(RawClient, bugs)(
            network, network, NODES, stream, node="n1", options=RawOptions(), regions=regions
        )
        return await outcome_of(OPERATIONS[name](client))

    outcome = network.run(main())
    network.deliver_delayed()
    return outcome, store.changes


async def outcome_of(operation: Any) -> str:
    try:
        await operation
    except Definite:
        return "definite"
    except Undetermined:
        return "undetermined"
    return "ok"


@settings(max_examples=100)
@given(st.sampled_from(list(OPERATIONS)), FATE_LISTS)
def test_raw_outcome_matches_what_took_effect(
    name: str, fates: Sequence[tuple[str, str]]
) -> None:
    outcome, changes = run_raw(name, fates)
    if outcome == "definite":
        assert changes == 0
    elif outcome == "ok":
        assert changes == (2 if "batch" in name else 1)


# -- transactions --------------------------------------------------------------------------------

KEYS = (b"a", b"b", b"x")


def run_txn(
    path: CommitPath,
    keys: Sequence[bytes],
    pessimistic: bool,
    fates: Sequence[tuple[str, str]],
    *bugs: str,
) -> tuple[str, set[bytes]]:
    """Return the commit's outcome and the keys that were written."""
    network = FaultyNetwork(Bench().ask, fates)

    def client(**options: Any) -> TxnClient:
        return TxnClient(
            network,
            network,
            NODES,
            Random(1).stream("client"),
            options=ClientOptions(breaker=Trip(in_a_row=2), **options),
            committer=with_bugs(Committer, bugs),
        )

    async def write(writer: TxnClient) -> None:
        txn = await writer.begin(
            TxnOptions(commit_path=path, pessimistic=pessimistic, heartbeat_s=1e6)
        )
        try:
            for key in keys:
                await txn.put(key, b"v")
        except Definite:
            await txn.rollback()
            raise
        await txn.commit()

    async def read() -> set[bytes]:
        """Return the keys that exist after all locks have expired."""
        network.last_ts += 100_000 << 18
        txn = await client(op_timeout_s=60).begin()
        return {key for key in KEYS if await txn.get(key) is not None}

    async def main() -> tuple[str, set[bytes]]:
        writer, network.on_overtaken = client(), read
        outcome = await outcome_of(write(writer))
        await writer.regions.background.wait_idle()
        network.heal()
        await read()
        network.deliver_delayed()
        return outcome, await read()

    return network.run(main())


@settings(max_examples=100)
@example(
    "parallel", [b"a"], False, [SERVED[0], ("answer lost", "cut"), ("refused", "too large")]
)
@given(
    st.sampled_from(get_args(CommitPath)),
    st.lists(st.sampled_from(KEYS), min_size=1, unique=True),
    st.booleans(),
    FATE_LISTS,
)
def test_transaction_is_atomic_and_its_outcome_matches_what_took_effect(
    path: CommitPath, keys: list[bytes], pessimistic: bool, fates: Sequence[tuple[str, str]]
) -> None:
    outcome, written_keys = run_txn(path, keys, pessimistic, fates)
    assert written_keys in (set(), set(keys))
    assert not (outcome == "definite" and written_keys)
    assert not (outcome == "ok" and not written_keys)


def test_client_that_reports_a_timeout_as_a_failure_is_detected() -> None:
    first_example = settings(phases=(Phase.generate,))  # any example will do, so skip shrinking
    find(
        FATE_LISTS,
        lambda fates: run_raw("put", fates, "timeout-is-fail") == ("definite", 1),
        settings=first_example,
    )
    false_failure = ("definite", {b"a"})
    find(
        FATE_LISTS,
        lambda fates: (
            run_txn("parallel", [b"a"], False, fates, "commit-timeout-is-fail") == false_failure
        ),
        settings=first_example,
    )
