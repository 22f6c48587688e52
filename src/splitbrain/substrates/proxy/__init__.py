"""TCP proxies on links.  All proxies of a run are in one child process.

``__main__`` is that process, ``relay`` has its connections, and ``client`` is the substrate's side.
This module defines their protocol, which has one JSON object in each line::

    -> {"id":1,"op":"open","seed":7,"links":[{"name":"n1->n2","port":4001}]}
    <- {"id":1,"ports":{"n1->n2":4102}}
    -> {"id":2,"op":"set","states":{"n1->n2":{"forward":{"hold":true}}}}
    <- {"id":2}

``set`` has complete states, not changes, so it is idempotent.
"""

from __future__ import annotations

import msgspec


class Flow(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What happens to the bytes of one direction of a link's connections.

    Attributes:
        hold: nothing passes; bytes are kept, up to a bound, then no longer read.
        delay_ms: added to each byte, without a limit on throughput.
        jitter_ms: a further random delay up to this; bytes keep their order.
        rate_kbps: kilobits per second; 0 for no limit.
    """

    hold: bool = False
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    rate_kbps: float = 0.0


class LinkState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The faults of one link; none by default.

    Attributes:
        forward: bytes from the client side.
        backward: bytes to the client side.
        reset: connections are reset, also new ones at once.
    """

    forward: Flow = Flow()
    backward: Flow = Flow()
    reset: bool = False


class LinkSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A link to open: its name and its destination."""

    name: str
    port: int
    host: str = "127.0.0.1"


class Request(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request to the proxy process.

    Attributes:
        op: ``open``, ``set``, ``counts`` or ``ping``.
        links: for ``open``.
        seed: for ``open``: the seed of the jitter.
        states: for ``set``.
    """

    id: int
    op: str
    links: tuple[LinkSpec, ...] = ()
    seed: int = 0
    states: dict[str, LinkState] = {}


class Counts(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The counts of one link; they may support a proof, but prove nothing themselves.

    Attributes:
        connections: accepted so far.
        open: open now.
        forward: bytes sent to the server side.
        backward: bytes sent to the client side.
        held: bytes that wait in the proxy now, in both directions.
        resets: connections that the proxy has reset.
    """

    connections: int = 0
    open: int = 0
    forward: int = 0
    backward: int = 0
    held: int = 0
    resets: int = 0


class Reply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The reply to a request; ``error`` has the reason if it has failed."""

    id: int
    error: str = ""
    ports: dict[str, int] = {}
    counts: dict[str, Counts] = {}
