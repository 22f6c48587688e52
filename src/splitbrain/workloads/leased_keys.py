"""The ``leased-keys`` workload: clients attach keys to leases that never expire, and revoke them.

Revocations prefer the newest lease, so the oldest ones live through restarts and snapshots. The test
ends by revoking those too, which shows whether every node still connects them with their keys.

Besides, the clients keep renewing a few short leases, which must not expire.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.workloads.lease_renewal import NO_RENEWAL, TIMED_FUNCTIONS
from splitbrain.checkers.workloads.leased_keys import (
    FUNCTIONS,
    NO_LEASE,
    LeasedKeysChecker,
    found_no_lease,
)
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.running import Opener
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, Undetermined, Unsupported
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient, of_kind
from splitbrain.workloads.keys import RETRIES_MAX, KeyCount, hot_key_count

_SPARE_TTL_S: Final = 24 * 3600
_MIX: Final = ("read",) * 14 + ("put",) * 11 + ("detach",) * 4 + ("revoke",)
_GRANT_SHARE: Final = 0.2
"""The share of grants while there are too few leases."""
_REVOKED_IN_USE: Final = 2
"""The number of revoked leases that clients keep reading and writing."""
_RENEWAL_SHARE: Final = 0.15
_TERMS_S: Final = (2, 4)
"""One short lease must last each of these times. The longer one outlasts more outages."""
_TTL_FACTOR: Final = 2
"""A short lease is requested for this many terms, which allows for a clock that runs fast."""


class RenewalOptions(Options, owner="workloads"):
    renew_leases: bool | None = option(
        None,
        "In the leased-keys workload, also renew short leases, and require that they do not "
        "expire. The default is true, except in a simulation.",
    )


class Leases(Protocol):
    """The ``leased-keys`` vocabulary. A missing lease causes ``Definite("no-lease")``.

    A session may also have ``renew_lease(lease)``, which restarts the lease's time to live.
    """

    async def grant_lease(self, lease: str, ttl_s: int) -> None:
        """Create a lease with this name."""

    async def revoke_lease(self, lease: str) -> None:
        """Delete the lease and its attached keys."""

    async def put_lease_key(self, lease: str, number: int, is_attached: bool) -> None:
        """Write the key ``LEASE/NUMBER``, either with the lease or without any."""

    async def lease_keys(self, lease: str) -> list[int]:
        """Return the numbers of all keys under ``LEASE/``, with a linearizable read."""


class LeaseClient(SessionClient):
    def __init__(self, opener: Opener, ttl_s: int) -> None:
        super().__init__(opener)
        self._ttl_s = ttl_s

    async def _do(self, session: Leases, op: Op) -> Any:
        lease = f"lease-{op.key}"
        if op.f == "read":
            return [of_kind(number, int, lease) for number in await session.lease_keys(lease)]
        if op.f == "renew-short":
            await _renew(session, lease)
        elif op.f == "grant-short":
            if not hasattr(session, "renew_lease"):
                raise Definite(NO_RENEWAL, "the client has no method renew_lease")
            await session.grant_lease(lease, _TTL_FACTOR * op.value)
        elif op.f == "grant":
            await session.grant_lease(lease, self._ttl_s)
        elif op.f == "revoke":
            await session.revoke_lease(lease)
        else:
            await session.put_lease_key(lease, op.value, True)
        if op.f == "detach":
            try:
                await session.put_lease_key(lease, op.value, False)
            except Definite as error:  # the first write has taken effect
                raise Undetermined(error.code, error.detail) from error
        return op.value


async def _renew(session: Any, lease: str) -> None:
    """Only a write shows whether a lease exists, because a renewal need not be linearizable."""
    rejection = None
    try:
        await session.renew_lease(lease)
    except Definite as error:
        if error.code != NO_LEASE:
            raise
        rejection = error
    await session.put_lease_key(lease, 0, True)
    if rejection is not None:
        raise Undetermined("not-renewed", "the renewal did not find a lease that exists")


def _ends_lease(event: Op) -> bool:
    return (event.f == "revoke" and event.type == "ok") or found_no_lease(event)


class _ShortLease(NamedTuple):
    """``until_ns`` is an estimate. A lease that is renewed later proves nothing, and is replaced."""

    number: int
    until_ns: int


class _Traffic(msgspec.Struct, frozen=True, kw_only=True):
    """Keeps about ``width`` leases in use. ``live`` and ``revoked`` have the newest one first.

    Attributes:
        terms_s: the terms of the short leases to keep.
        short: the short lease of each term that has one.
    """

    width: int
    terms_s: tuple[int, ...] = ()
    short: Mapping[int, _ShortLease] = {}
    live: tuple[int, ...] = ()
    revoked: tuple[int, ...] = ()
    next_lease: int = 0
    next_number: int = 1

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        if self.terms_s and ctx.random.random() < _RENEWAL_SHARE:
            return self._renewal(ctx, process)
        f, lease = self._draw(ctx.random)
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, key=lease)
        if f == "grant":
            return Emit(op, replace(self, next_lease=lease + 1))
        if f in ("put", "detach"):
            number = self.next_number
            return Emit(replace(op, value=number), replace(self, next_number=number + 1))
        return Emit(op, self)

    def _renewal(self, ctx: Context, process: int) -> Emit:
        term_s = ctx.random.choice(self.terms_s)
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f="renew-short")
        lease = self.short.get(term_s)
        if lease is not None and ctx.time_ns < lease.until_ns:
            return Emit(replace(op, key=lease.number), self)
        op = replace(op, f="grant-short", key=self.next_lease, value=term_s)
        return Emit(op, replace(self, next_lease=self.next_lease + 1))

    def _with_renewal(self, event: Op) -> _Traffic:
        if (event.error or "").startswith(NO_RENEWAL):
            return replace(self, terms_s=())
        short = dict(self.short)
        terms = {lease.number: term_s for term_s, lease in short.items()}
        term_s = event.value if event.f == "grant-short" else terms.get(event.key)
        if term_s is None:
            return self
        if event.type == "ok":
            short[term_s] = _ShortLease(event.key, event.time_ns + term_s * 1_000_000_000)
        elif event.f == "renew-short" and found_no_lease(event):
            del short[term_s]
        return replace(self, short=short)

    def _draw(self, stream: Stream) -> tuple[str, int]:
        live = self.live
        if not live or (len(live) < self.width and stream.random() < _GRANT_SHARE):
            return "grant", self.next_lease
        f = stream.choice(_MIX)
        if f == "revoke":
            return f, stream.choice(live[: hot_key_count(len(live), 1.0, stream)])
        return f, stream.choice(live + self.revoked)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.f in TIMED_FUNCTIONS:
            return self._with_renewal(event)
        if event.f == "grant" and event.type == "ok":
            return replace(self, live=(event.key, *self.live))
        if _ends_lease(event) and event.key in self.live:
            live = tuple(lease for lease in self.live if lease != event.key)
            return replace(
                self, live=live, revoked=(event.key, *self.revoked)[:_REVOKED_IN_USE]
            )
        return self


class _FinalSteps(msgspec.Struct, frozen=True, kw_only=True):
    """Reads the live leases on every node, revokes them, and reads all leases on every node.

    Attributes:
        readers: the number of workers that read. The first ones all have different nodes.
        granted, live: the leases that may have been granted, and those that may still exist.
        stage: how many of the three stages have begun.
        remaining: the thread, function and lease of each operation that is left in the stage.
    """

    readers: int
    granted: tuple[int, ...] = ()
    live: frozenset[int] = frozenset()
    stage: int = 0
    remaining: tuple[tuple[int, str, int], ...] = ()
    retries: int = RETRIES_MAX

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        for position, (thread, f, lease) in enumerate(self.remaining):
            if thread in ctx.free_threads:
                process = ctx.process(thread)
                op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, key=lease)
                others = self.remaining[:position] + self.remaining[position + 1 :]
                return Emit(op, replace(self, remaining=others))
        if len(ctx.free_threads) < len(ctx.threads):
            return PENDING
        readers, live = ctx.threads[: self.readers], sorted(self.live)
        stages = (
            ((thread, "read", lease) for lease in live for thread in readers),
            ((readers[lease % len(readers)], "revoke", lease) for lease in live),
            ((thread, "read", lease) for lease in self.granted for thread in readers),
        )
        if self.stage == len(stages):
            return None
        next_stage = replace(self, stage=self.stage + 1, remaining=tuple(stages[self.stage]))
        return next_stage.op(test, ctx)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.process < 0 or event.type == "invoke":
            return self
        lease = event.key
        if event.f == "grant" and event.type != "fail":
            return replace(self, granted=(*self.granted, lease), live=self.live | {lease})
        if _ends_lease(event):
            return replace(self, live=self.live - {lease})
        if self.stage and self.retries and event.type != "ok":
            again = (ctx.thread(event.process), event.f, lease)
            return replace(self, remaining=(*self.remaining, again), retries=self.retries - 1)
        return self


def leased_keys(spec: TestSpec) -> Workload:
    """The keys of a lease must exist until it is revoked, and no longer (requires leases).

    Clients grant leases that outlast the test, attach keys to them, detach some keys again, and
    revoke the leases. They also renew a few short leases, which must not expire while each renewal
    comes within half of their time to live.
    """
    if ConsistencyOptions.of(spec).read_from != "leader":
        raise Unsupported.about(
            "the leased-keys workload", "requires current reads. Remove the option read-from"
        )
    renews = RenewalOptions.of(spec).renew_leases
    if renews is None:
        renews = not spec.is_simulated  # stored simulations must replay
    return Workload(
        name="leased-keys",
        vocabulary="leased-keys",
        generator=_Traffic(width=KeyCount.of(spec).keys, terms_s=_TERMS_S if renews else ()),
        final_generator=_FinalSteps(readers=len(spec.nodes)),
        final_reads="every-node",
        client=partial(LeaseClient, ttl_s=round(spec.time_limit_s) + _SPARE_TTL_S),
        checkers={"leased-keys": LeasedKeysChecker()},
        functions=FUNCTIONS,
        client_state=ClientState.STATELESS,
        methods=("grant_lease", "revoke_lease", "put_lease_key", "lease_keys"),
        answers=frozenset({NO_LEASE, NO_RENEWAL}),
    )


WORKLOADS = {"leased-keys": leased_keys}
OPTIONS = RenewalOptions.declarations()
