"""TCP proxies for link faults. One child process runs a whole set of proxies.

``__main__`` is that process, ``relay`` handles its connections, and ``client`` controls it. The
``local`` substrate uses one process for the links between nodes. For faults between clients and
servers, ``routes`` uses another one, and ``traps`` holds single requests and replies in it.
A link can also recognize the calls in its connections (``protocols``), and stop at each one
(``gates``). ``watch`` decides which of them are held. ``files`` adds the changes to files as calls.

This module defines the protocol of the process, which uses one JSON object per line::

    -> {"id":1,"op":"open","seed":7,"links":[{"name":"n1->n2","port":4001}]}
    <- {"id":1,"ports":{"n1->n2":4102}}
    -> {"id":2,"op":"set","states":{"n1->n2":{"forward":{"hold":true}}}}
    <- {"id":2}

``set`` carries complete states rather than changes, so it is idempotent. Messages with the ID 0
get no reply. They report a call, and decide what happens to one that is held::

    <- {"id":0,"call":{"number":7,"side":"request","link":"n1->n2","state":"held", ...}}
    -> {"id":0,"op":"act","call":7,"side":"request","action":{"ending":"reset"}}
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from splitbrain.substrates.proxy.details import NO_DETAILS, CallDetails
from splitbrain.substrates.proxy.knowledge import (
    NO_CATALOG,
    NO_RANDOM_NAMES,
    RandomNames,
    SqlCatalog,
)

CONNECT: Final = "connect"
"""The signature with which a new connection is held. It is like a request that has no reply."""
UNCONFIRMED_HOLD_S: Final = 5.0
"""How long a call is held if the proxy's client does not respond to its report."""
CONFIRMED_HOLD_S: Final = 20.0
"""How long a confirmation lasts. A caller in the client's own process may block its next message."""


class Flow(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The faults applied to one direction of a link's connections.

    Attributes:
        hold: whether to forward nothing. Bytes are buffered up to a limit, after which the proxy
            stops reading.
        delay_ms: a delay for every byte, which does not limit throughput.
        jitter_ms: the maximum additional random delay. Bytes stay in order.
        rate_kbps: the bandwidth in kilobits per second, or 0 for no limit.
    """

    hold: bool = False
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    rate_kbps: float = 0.0


class LinkState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The faults on one link. The default has none.

    Attributes:
        forward: the faults for bytes sent by the connecting side.
        backward: the faults for bytes sent to the connecting side.
        reset: whether to reset all existing connections, and each new one immediately.
    """

    forward: Flow = Flow()
    backward: Flow = Flow()
    reset: bool = False


class Redirection(msgspec.Struct, frozen=True, kw_only=True):
    """Where a link accepts the connections that a firewall has redirected.

    Attributes:
        sockets: the path of a Unix socket that hands out TCP sockets of the firewall's namespace.
        port: the port to which the firewall redirects them.
    """

    sockets: str
    port: int


class LinkSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The name and destination of a link to open, and whether it recognizes calls.

    With a ``redirection``, each connection keeps its original port, and ``port`` is ignored.
    With ``files``, the link instead receives a program's changes to files, at that Unix socket.
    Without ``has_logs``, no file is taken for a log.
    """

    name: str
    port: int
    host: str = "127.0.0.1"
    parses: bool = False
    redirection: Redirection | None = None
    files: str = ""
    has_logs: bool = True


class HeldCall(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A call that has reached a gate. ``protocols.base.ParsedCall`` describes the remaining attributes.

    Attributes:
        number: identifies the call, and is the same for its request and its reply.
        side: what has reached the gate. A call is ``abandoned`` if it will get no reply.
        connection: identifies the connection that carries it, or is 0 for a change to a file.
        time_ns: when that happened, on the machine's monotonic clock.
        state: ``held`` if the gate waits for a decision, and ``struck`` if the proxy has begun the
            action of a trigger.
        triggers: the IDs of the triggers that have counted it.
        errors: the errors with which the proxy can answer it.
        is_repeatable: whether the proxy can keep a copy of its request.
        request_digests: stand for its values (see ``digests``), like ``reply_digests``.
    """

    number: int
    side: Literal["request", "reply", "abandoned"]
    link: str
    protocol: str
    signature: str
    writes: bool
    outcome: str = ""
    status: str = ""
    may_write: bool = True
    has_reply: bool = True
    connection: int = 0
    time_ns: int = 0
    state: Literal["forwarded", "held", "struck"] = "forwarded"
    triggers: tuple[int, ...] = ()
    errors: tuple[str, ...] = ()
    is_repeatable: bool = False
    request_digests: tuple[str, ...] = ()
    reply_digests: tuple[str, ...] = ()
    details: CallDetails = NO_DETAILS

    @property
    def accepts_error(self) -> bool:
        """Whether the proxy can answer it with status 503."""
        return "503" in self.errors


class Likeness(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selects calls by the digests of their requests and replies. None accepts any values."""

    requests: frozenset[str] | None = None
    replies: frozenset[str] | None = None

    def includes_request(self, request: Iterable[str]) -> bool:
        return self.requests is None or not self.requests.isdisjoint(request)

    def includes(self, request: Iterable[str], reply: Iterable[str]) -> bool:
        if not self.includes_request(request):
            return False
        return self.replies is None or not self.replies.isdisjoint(reply)


class Mute(msgspec.Struct, frozen=True, kw_only=True):
    """Calls that are not reported, unless a trigger counts them or their reply is another one."""

    link: str
    signature: str
    outcome: str
    likeness: Likeness


class Action(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What happens to a held call. The default forwards it immediately.

    Attributes:
        hold_s: how much longer it is held.
        ending: whether it is then forwarded, its connection is reset, or the caller gets an error.
            ``copy`` forwards a request, and keeps it for the operation ``resend``.
        error: which of the call's ``errors`` the caller gets.
        is_lasting: whether all later calls of its connection also get that error, if they can.
        cuts: the links that have ``cut_state`` while it is held.
    """

    hold_s: float = 0.0
    ending: Literal["forward", "reset", "error", "copy"] = "forward"
    error: str = "503"
    is_lasting: bool = False
    cuts: tuple[str, ...] = ()
    cut_state: LinkState = LinkState()


class Trigger(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The calls that a fault or a race waits for.

    An empty ``side``, ``signature`` or ``outcome`` matches any.

    Attributes:
        unlike: the calls that do not match, although they have the signature.
        earlier_calls: the numbers of further calls that do not match.
        first: the number of the first match that is held. All later ones are also held.
        action: if given, the proxy applies it to that match by itself, and holds no other.
        is_at_lock: whether it waits for the lock that precedes an SQLite commit. The lock is then
            reported as the commit's request.
    """

    id: int
    links: frozenset[str]
    side: str = ""
    signature: str = ""
    outcome: str = ""
    unlike: Likeness | None = None
    earlier_calls: frozenset[int] = frozenset()
    first: int = 1
    action: Action | None = None
    is_at_lock: bool = False

    def matches(self, call: HeldCall) -> bool:
        if self.unlike and self.unlike.includes(call.request_digests, call.reply_digests):
            return False
        return (
            call.link in self.links
            and call.number not in self.earlier_calls
            and self.side in ("", call.side)
            and self.signature in ("", call.signature)
            and self.outcome in ("", call.outcome)
        )


class TrapSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a trap does. See ``traps``.

    Attributes:
        holds: the part of an exchange to hold, or None to only count exchanges.
        skip: the number of exchanges that pass before one is caught.
        after_ms: the delay before a connection is reset, or before a request is delivered.
        stalls: whether a connection whose reply is lost stays open until the operation ends.
    """

    holds: Literal["request", "reply"] | None = None
    skip: int = 0
    after_ms: float = 0.0
    stalls: bool = False


class TrapReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a trap has observed. This is supporting evidence, not proof of effect.

    Attributes:
        exchanges: the number of exchanges that began while the trap was armed.
        checksum: the CRC-32 of all that the client sent during that time.
        caught: whether a request or a reply was held.
        answered: whether the server sent data after the caught request had been forwarded.
        rejected: whether the server closed the connection before the request was delivered.
        is_over: whether the trap no longer affects any connection.
    """

    exchanges: int = 0
    checksum: int = 0
    caught: bool = False
    answered: bool = False
    rejected: bool = False
    is_over: bool = False


class Request(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request to the proxy process.

    Attributes:
        op: ``open``, ``set``, ``arm``, ``disarm``, ``watch``, ``triggers``, ``mute``, ``keep``,
            ``act``, ``resend``, ``counts`` or ``ping``.
        links: the links to create, for ``open``.
        seed: the seed for jitter, for ``open``.
        states: the new link states, for ``set``.
        trap_id: identifies a trap, for ``arm`` and ``disarm``.
        trap: what the trap does, for ``arm``.
        names: the links that the trap observes, for ``arm``. For ``watch``, all links whose calls
            are reported from now on.
        connections: for ``watch``, whether new connections are also reported.
        catalog: for ``watch``, which SQL views and functions may write.
        random_names: for ``watch``, further parts of signatures to mask.
        triggers: all calls that are held from now on, for ``triggers``.
        mutes: all calls that are no longer reported, for ``mute``.
        call: the number of a held call, for ``keep`` and ``act``.
        side: the side of that call.
        action: what happens to it, for ``act``.
    """

    id: int
    op: str
    links: tuple[LinkSpec, ...] = ()
    seed: int = 0
    states: dict[str, LinkState] = {}
    trap_id: int = 0
    trap: TrapSpec = TrapSpec()
    names: tuple[str, ...] = ()
    connections: bool = False
    catalog: SqlCatalog = NO_CATALOG
    random_names: RandomNames = NO_RANDOM_NAMES
    triggers: tuple[Trigger, ...] = ()
    mutes: tuple[Mute, ...] = ()
    call: int = 0
    side: str = ""
    action: Action = Action()


class Counts(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A proxy's counters for one link. They are supporting evidence, not proof of effect.

    Attributes:
        connections: connections accepted so far.
        open: connections that are currently open.
        forward: bytes sent to the server side.
        backward: bytes sent to the client side.
        held: bytes currently buffered in the proxy, in both directions.
        resets: connections that the proxy has reset.
    """

    connections: int = 0
    open: int = 0
    forward: int = 0
    backward: int = 0
    held: int = 0
    resets: int = 0


class Reply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The reply to a request. If the request failed, ``error`` gives the reason."""

    id: int
    error: str = ""
    ports: dict[str, int] = {}
    counts: dict[str, Counts] = {}
    report: TrapReport = TrapReport()
    call: HeldCall | None = None
