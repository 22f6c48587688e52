"""The verbs ``cut`` and ``shape``, by packet rules and a packet queue.

The queue is bound before the first rule that uses it, and unbound after the last one, so that the
change itself loses no packet, and lets none pass unshaped.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .arguments import (
    Refused,
    address,
    addresses,
    integer,
    json_object,
    number,
)
from .firewall import QUEUE, Firewall
from .loop import Loop
from .shaper import INPUT, OUTPUT, LinkKey, LinkShape, Queue, Shaper

_MS_NS = 1_000_000
_HOUR_MS = 3_600_000
_PROBABILITIES = ("loss", "duplicate", "reorder", "corrupt")
_TIMES = ("delay_ms", "jitter_ms")


def _link_shape(fields: Any, ip: str) -> LinkShape:
    if not isinstance(fields, dict):
        raise Refused(f"the shape of {ip} must be an object, not {fields!r}")
    known_fields = (*_TIMES, *_PROBABILITIES, "rate_kbps")
    for name in fields:
        if name not in known_fields:
            raise Refused(
                f"unknown field {name!r} of a shape; known: {', '.join(known_fields)}"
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
        raise Refused(f"{name} must be a list of TCP ports, not {value!r}")
    return tuple(sorted({integer({name: port}, name, low=1, high=65_535) for port in value}))


class Traffic:
    """The faults of the packets in this network namespace."""

    def __init__(self, loop: Loop, claim: socket.socket) -> None:
        self._firewall = Firewall(claim)
        self._shaper = Shaper(loop)
        self._queue_problem = self._try_queue()

    def abilities(self) -> Mapping[str, Any]:
        """The iptables command, and the features that are missing here, with reasons."""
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
        """Drop packets ``from`` and ``to`` these addresses; replaces the last cut."""
        state = self._firewall.state._replace(
            cut_from=addresses(arguments, "from"),
            cut_to=addresses(arguments, "to"),
            exempt_ports=_ports(arguments, "spare"),
        )
        self._firewall.apply(state)

    def shape(self, arguments: Mapping[str, Any]) -> None:
        """Shape packets ``from`` and ``by_target`` these addresses; replaces the last shape."""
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
        queue_problem = "not to be used" if without_queue else self._why_no_queue()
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
                raise Refused(
                    f"only loss is possible without a packet queue (NFQUEUE): {queue_problem}"
                )
        if loss_problem := self._firewall.missing.get("statistic"):
            raise Refused(
                f"no packet queue (NFQUEUE): {queue_problem}; and no random loss: {loss_problem}"
            )
        lose_from = tuple((ip, form.loss) for ip, form in by_source.items())
        lose_to = tuple((ip, form.loss) for ip, form in by_target.items())
        self._firewall.apply(state._replace(lose_from=lose_from, lose_to=lose_to))
        self._shaper.close()

    def close(self) -> None:
        """Remove all rules, let queued packets pass, and unbind the queue."""
        self._firewall.close()
        self._shaper.close()

    def _why_no_queue(self) -> str:
        return self._firewall.missing.get("queue-rule") or self._queue_problem

    @staticmethod
    def _try_queue() -> str:
        """Why no queue can be bound; empty if one can."""
        try:
            Queue(QUEUE).close()
        except Refused as refused:
            return str(refused)
        return ""


def _has_module(name: str) -> bool:
    directory = Path("/lib/modules") / os.uname().release
    modules = "".join(
        path.read_text(encoding="utf-8", errors="replace")
        for path in (directory / "modules.builtin", directory / "modules.dep")
        if path.is_file()
    )
    return f"/{name}.ko" in modules or Path("/sys/module", name).exists()
