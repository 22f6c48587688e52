"""The agent's entry point, protocol and request handlers."""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Callable

from . import VERSION
from .arguments import (
    Rejected,
    address,
    addresses,
    integer,
    json_object,
    number,
    servers,
    string,
)
from .connect import connect
from .endpoint import Endpoint
from .firewall import QUEUE, Firewall
from .loop import Loop
from .shaper import INPUT, OUTPUT, LinkKey, LinkShape, Queue, Shaper

_MS_NS = 1_000_000
_HOUR_MS = 3_600_000
_PROBABILITIES = ("loss", "duplicate", "reorder", "corrupt")
_TIMES = ("delay_ms", "jitter_ms")


_LINE_BYTES_MAX = 1 << 20
_UNSENT_BYTES_MAX = 4 << 20
Arguments = Mapping[str, Any]
Respond = Callable[[Mapping[str, Any]], None]
Verb = Callable[[Arguments, Respond], None]
_CLAIM_NAME = "\0splitbrain-agent"
_CLAIM_TIMEOUT_S = 5.0
_NAMESPACE_IN_USE = (
    "another splitbrain agent is already running in this network namespace. Wait for its "
    "run to finish, or use another host"
)


def _link_shape(fields: Any, ip: str) -> LinkShape:
    if not isinstance(fields, dict):
        raise Rejected(
            f"the link settings (delay, loss and so on) for {ip} must be a JSON object, not "
            f"{fields!r}"
        )
    known_fields = (*_TIMES, *_PROBABILITIES, "rate_kbps")
    for name in fields:
        if name not in known_fields:
            raise Rejected(
                f"unknown field {name!r} in the link settings: expected one of "
                f"{', '.join(known_fields)}"
            )
    probabilities = {name: number(fields, name, 0, high=1) for name in _PROBABILITIES}
    return LinkShape(
        delay_ns=int(number(fields, "delay_ms", 0, high=_HOUR_MS) * _MS_NS),
        jitter_ns=int(number(fields, "jitter_ms", 0, high=_HOUR_MS) * _MS_NS),
        bits_per_s=number(fields, "rate_kbps", 0, high=1e9) * 1000,
        **probabilities,
    )


def _link_shapes(arguments: Mapping[str, Any], name: str) -> Mapping[str, LinkShape]:
    shapes = json_object(arguments, name, {})
    link_shapes = {address(ip, name): _link_shape(shape, ip) for ip, shape in shapes.items()}
    return {ip: link_shapes[ip] for ip in sorted(link_shapes) if link_shapes[ip] != LinkShape()}


def _ports(arguments: Mapping[str, Any], name: str) -> tuple[int, ...]:
    value = arguments.get(name, [])
    if not isinstance(value, list):
        raise Rejected(f"{name} must be a list of TCP ports, not {value!r}")
    return tuple(sorted({integer({name: port}, name, low=1, high=65_535) for port in value}))


class Traffic:
    """The packet faults in this network namespace.

    The queue is bound before the first rule that uses it is added, and unbound after the last one
    is removed. Changing the faults therefore never drops a packet or lets one through unshaped.
    """

    def __init__(self, loop: Loop, claim: socket.socket) -> None:
        self._firewall = Firewall(claim)
        self._shaper = Shaper(loop)
        self._queue_problem = self._try_queue()

    def abilities(self) -> Mapping[str, Any]:
        """Return the iptables command in use, and the reason for each unavailable feature."""
        missing = dict(self._firewall.missing)
        if self._queue_problem:
            missing["nfqueue"] = self._queue_problem
        return {
            "iptables": self._firewall.path,
            "nfqueue": "queue-rule" not in missing and "nfqueue" not in missing,
            "netem": _has_module("sch_netem"),
            "missing": missing,
        }

    def cut(self, arguments: Mapping[str, Any]) -> None:
        """Drop packets ``from`` and ``to`` the given addresses, replacing the previous cut."""
        state = self._firewall.state._replace(
            cut_from=addresses(arguments, "from"),
            cut_to=addresses(arguments, "to"),
            cut_servers=servers(arguments, "servers"),
            only_peers=addresses(arguments, "only_peers"),
            only_callers=servers(arguments, "only_callers"),
            exempt_ports=_ports(arguments, "spare"),
        )
        self._firewall.apply(state)

    def shape(self, arguments: Mapping[str, Any]) -> None:
        """Shape packets ``from`` and ``to`` the given addresses, replacing the previous shape."""
        by_source, by_target = _link_shapes(arguments, "from"), _link_shapes(arguments, "to")
        seed = integer(arguments, "seed", 0, low=0, high=2**64 - 1)
        without_queue = bool(arguments.get("without_queue", False))
        state = self._firewall.state._replace(
            queue_from=(),
            queue_to=(),
            lose_from=(),
            lose_to=(),
            exempt_ports=_ports(arguments, "spare"),
        )
        if not by_source and not by_target:
            self._firewall.apply(state)
            self._shaper.close()
            return
        queue_problem = self._firewall.missing.get("queue-rule") or self._queue_problem
        if without_queue:
            queue_problem = "the request disabled the queue"
        if not queue_problem:
            shapes: dict[LinkKey, LinkShape] = {
                (INPUT, ip): form for ip, form in by_source.items()
            }
            shapes.update({(OUTPUT, ip): form for ip, form in by_target.items()})
            self._shaper.open()
            self._shaper.apply(shapes, seed)
            self._firewall.apply(
                state._replace(queue_from=tuple(by_source), queue_to=tuple(by_target))
            )
            return
        for form in (*by_source.values(), *by_target.values()):
            if form != LinkShape(loss=form.loss):
                raise Rejected(
                    "cannot delay, duplicate, reorder or corrupt packets, or limit their "
                    "rate. Only packet loss can be injected, because the packet queue "
                    f"(NFQUEUE) is unavailable: {queue_problem}"
                )
        if loss_problem := self._firewall.missing.get("statistic"):
            raise Rejected(
                "cannot inject packet loss: it requires either the packet queue (NFQUEUE) or "
                f"the iptables 'statistic' module, and neither is available ({queue_problem}; "
                f"{loss_problem})"
            )
        lose_from = tuple((ip, form.loss) for ip, form in by_source.items())
        lose_to = tuple((ip, form.loss) for ip, form in by_target.items())
        self._firewall.apply(state._replace(lose_from=lose_from, lose_to=lose_to))
        self._shaper.close()

    def close(self) -> None:
        """Remove all rules, release queued packets, and unbind the queue."""
        self._firewall.close()
        self._shaper.close()

    @staticmethod
    def _try_queue() -> str:
        """Return the reason why the queue cannot be bound, or "" if it can."""
        try:
            Queue(QUEUE).close()
        except Rejected as rejection:
            return str(rejection)
        return ""


def _has_module(name: str) -> bool:
    directory = Path("/lib/modules") / os.uname().release
    modules = "".join(
        path.read_text(encoding="utf-8", errors="replace")
        for path in (directory / "modules.builtin", directory / "modules.dep")
        if path.is_file()
    )
    return f"/{name}.ko" in modules or Path("/sys/module", name).exists()


class Agent:
    """The agent's state and request handlers."""

    def __init__(self, loop: Loop, claim: socket.socket) -> None:
        self.loop = loop
        self.endpoint = Endpoint(loop)
        self.traffic = Traffic(loop, claim)
        self.verbs: Mapping[str, Verb] = {
            "hello": self._hello,
            "peers": self._peers,
            "counts": self._counts,
            "probe": self._probe,
            "seen": self._await_probe,
            "echo": self._echo,
            "burst": self._burst,
            "connect": self._connect,
            "cut": self._cut,
            "shape": self._shape,
            "exit": self._exit,
        }

    def close(self) -> None:
        """Remove all rules, the queue and the socket."""
        self.traffic.close()
        self.endpoint.close()

    def _hello(self, arguments: Arguments, respond: Respond) -> None:
        respond(
            {
                "version": VERSION,
                "python": ".".join(str(part) for part in sys.version_info[:3]),
                **self.traffic.abilities(),
            }
        )

    def _peers(self, arguments: Arguments, respond: Respond) -> None:
        peers = json_object(arguments, "peers")
        lateness = arguments.get("lateness", True)
        if not isinstance(lateness, bool):
            raise Rejected(
                f"invalid value {lateness!r} for the request field 'lateness': expected true "
                "or false"
            )
        self.endpoint.configure(
            string(arguments, "self"),
            integer(arguments, "port", low=1, high=65_535),
            string(arguments, "secret"),
            {name: address(ip, f"peers.{name}") for name, ip in peers.items()},
            heartbeat_ms=number(arguments, "every_ms", 50, low=1, high=60_000),
            same_clock=lateness,
        )
        respond({})

    def _counts(self, arguments: Arguments, respond: Respond) -> None:
        respond(self.endpoint.counts())

    def _probe(self, arguments: Arguments, respond: Respond) -> None:
        target = None
        if "address" in arguments:
            port = integer(arguments, "port", low=1, high=65_535)
            target = (address(arguments["address"], "address"), port)
        self.endpoint.probe(
            string(arguments, "to"),
            integer(arguments, "nonce", low=0, high=2**64 - 1),
            number(arguments, "for_s", 0, high=60),
            target,
        )
        respond({})

    def _await_probe(self, arguments: Arguments, respond: Respond) -> None:
        nonce = integer(arguments, "nonce", low=0, high=2**64 - 1)
        self.endpoint.await_probe(nonce, number(arguments, "wait_s", 0, high=60), respond)

    def _echo(self, arguments: Arguments, respond: Respond) -> None:
        wait_s = number(arguments, "wait_s", 5, high=60)
        self.endpoint.echo(string(arguments, "to"), wait_s, respond)

    def _burst(self, arguments: Arguments, respond: Respond) -> None:
        wait_s = number(arguments, "wait_s", 5, high=60)
        count = integer(arguments, "count", 1, low=1, high=1000)
        self.endpoint.burst(string(arguments, "to"), count, wait_s, respond)

    def _connect(self, arguments: Arguments, respond: Respond) -> None:
        wait_s = number(arguments, "wait_s", 5, high=60)
        connect(self.loop, servers(arguments, "servers"), wait_s, respond)

    def _cut(self, arguments: Arguments, respond: Respond) -> None:
        self.traffic.cut(arguments)
        respond({})

    def _shape(self, arguments: Arguments, respond: Respond) -> None:
        self.traffic.shape(arguments)
        respond({})

    def _exit(self, arguments: Arguments, respond: Respond) -> None:
        respond({})
        self.loop.stop()


class StdioServer:
    """Reads requests from standard input and writes responses to standard output, without blocking.

    Args:
        verbs: the request handlers by verb. If None, every request is rejected.
    """

    def __init__(self, loop: Loop, verbs: Mapping[str, Verb] | None) -> None:
        self._loop = loop
        self._verbs = verbs
        self._stdin, self._stdout = sys.stdin.fileno(), sys.stdout.fileno()
        self._partial_line = b""
        self._unsent = b""
        os.set_blocking(self._stdin, False)
        os.set_blocking(self._stdout, False)
        self._loop.watch(self._stdin, self._read)

    def _read(self) -> None:
        try:
            data = os.read(self._stdin, 1 << 16)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:  # splitbrain has exited
            self._loop.stop()
            return
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            if line.strip():
                self._handle(line)
        if len(self._partial_line) > _LINE_BYTES_MAX:
            self._partial_line = b""
            self.write(
                {"n": None, "error": f"the request is longer than {_LINE_BYTES_MAX} bytes"}
            )

    def _handle(self, line: bytes) -> None:
        request: Any = None
        try:
            request = json.loads(line)
            if not isinstance(request, dict):
                raise Rejected(
                    "invalid request to the network fault agent: a request must be a JSON "
                    "object"
                )
            n = request.get("n")
            if self._verbs is None:
                raise Rejected(_NAMESPACE_IN_USE)
            handler = self._verbs.get(string(request, "verb"))
            if handler is None:
                verbs = ", ".join(self._verbs)
                raise Rejected(
                    f"unknown command {request['verb']!r} in a request to the network fault "
                    f"agent: expected one of {verbs}"
                )
            handler(request, lambda ok: self.write({"n": n, "ok": ok}))
        except Rejected as rejection:
            self._reject(request, str(rejection))
        except ValueError as error:
            self._reject(
                request,
                "invalid request to the network fault agent: a request must be a JSON "
                f"object: {error}",
            )
        except Exception as error:  # noqa: BLE001 - a request must never crash the agent
            self._reject(request, f"{type(error).__name__}: {error}")

    def _reject(self, request: Any, reason: str) -> None:
        fields = request if isinstance(request, dict) else {}
        verb = fields.get("verb")
        self.write({"n": fields.get("n"), "error": f"{verb}: {reason}" if verb else reason})

    def write(self, message: Mapping[str, Any]) -> None:
        was_waiting = bool(self._unsent)
        self._unsent += json.dumps(message, separators=(",", ":")).encode() + b"\n"
        if not was_waiting:
            self._flush()
            if self._unsent:
                self._loop.watch_writable(self._stdout, self._flush_later)
        if len(self._unsent) > _UNSENT_BYTES_MAX:  # splitbrain has stopped reading
            self._loop.stop()

    def _flush(self) -> None:
        try:
            self._unsent = self._unsent[os.write(self._stdout, self._unsent) :]
        except BlockingIOError:
            return
        except OSError:
            self._unsent = b""
            self._loop.stop()

    def _flush_later(self) -> None:
        self._flush()
        if not self._unsent:
            self._loop.unwatch(self._stdout)


def stop_on_signals(loop: Loop) -> tuple[socket.socket, socket.socket]:
    """Stop the loop on a signal. The returned sockets must stay open while the loop runs."""
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signum, lambda *_: None)
    loop.watch(reader, loop.stop)
    return reader, writer


def _claim() -> socket.socket | None:
    """Claim this network namespace, or return None if another agent does not release it.

    The claim is a socket bound to an abstract name, which is unique within a network namespace. The
    guard inherits the socket, so a new agent waits until a dead agent's rules have been removed.
    """
    claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    deadline = time.monotonic() + _CLAIM_TIMEOUT_S
    while not _try_bind(claim):
        if time.monotonic() > deadline:
            claim.close()
            return None
        time.sleep(0.02)
    return claim


def _try_bind(claim: socket.socket) -> bool:
    try:
        claim.bind(_CLAIM_NAME)
    except OSError:
        return False
    return True


def main() -> None:
    """Serve until end of input, a signal or ``exit``, then remove all rules and queues."""
    loop = Loop()
    sockets = stop_on_signals(loop)
    claim = _claim()
    agent = Agent(loop, claim) if claim is not None else None
    try:
        StdioServer(loop, agent.verbs if agent is not None else None)
        loop.run()
    finally:
        if agent is not None:
            agent.close()
    for sock in (*sockets, claim):
        if sock is not None:
            sock.close()


if __name__ == "__main__":
    main()
