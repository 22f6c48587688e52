"""Describes what a sweep loses on each encrypted link, and how to turn TLS off. It does no I/O.

The proxy does not decrypt TLS, because that would require the trust store of every language.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.results.text import and_list
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.proxy.protocols.base import (
    DEADLOCK,
    READ_ONLY,
    SERIALIZATION_FAILURE,
)
from splitbrain.substrates.proxy.protocols.http_calls import ERRORS as HTTP_ERRORS
from splitbrain.sweeps.planning.ledger import CallLedger
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import OMITTED, Remark


class _Kind(NamedTuple):
    """A kind of encrypted link. ``errors`` are those that the proxy could inject without TLS."""

    name: str
    errors: Collection[str]
    remedy: str


_KINDS: Final = {
    "http": _Kind(
        "HTTP or gRPC over TLS",
        HTTP_ERRORS,
        "start the server without a certificate, and use an http:// URL or an insecure gRPC channel",
    ),
    "postgres": _Kind(
        "PostgreSQL over TLS",
        (DEADLOCK, SERIALIZATION_FAILURE, READ_ONLY),
        "set sslmode=disable in the connection URL",
    ),
    "mysql": _Kind(
        "MySQL over TLS",
        (DEADLOCK, READ_ONLY),
        "set the driver's option, such as ssl_disabled=True, sslMode=DISABLED or tls=false",
    ),
    "": _Kind(
        "TLS",
        (*HTTP_ERRORS, READ_ONLY),
        "start the server without a certificate, and use http:// instead of https:// "
        "(or redis://, amqp://, or MongoDB's tls=false)",
    ),
}
"""By the protocol inside TLS. The SQL protocols are always recognized."""
_NEVER_SWEPT: Final = (Treatment.EXCLUDED, Treatment.PROTECTED, Treatment.OBSERVER)


def encryption_remarks(ledger: CallLedger, faults: Sequence[str]) -> Iterator[Remark]:
    """Yield the lines for the plan and the verdict, given the chosen faults."""
    errors = {fault: ERROR_FAULTS[fault].name for fault in faults if fault in ERROR_FAULTS}
    for protocol, links in _links_by_protocol(ledger).items():
        kind = _KINDS[protocol]
        text = f"{and_list(links)} used {kind.name}"
        summary = f"{text}, so the sweep may miss its writes, and cannot inject errors there"
        if lost := [fault for fault, error in errors.items() if error in kind.errors]:
            text += f", so {and_list(lost)} cannot be injected there"
        yield Remark(Label.WARNING, text, summary)
        text = (
            "each exchange of bytes counts as a possible write, and a write can pass for a poll"
        )
        yield Remark("", text, OMITTED)
        yield Remark("", f"to turn TLS off for the test, {kind.remedy}")


def _links_by_protocol(ledger: CallLedger) -> dict[str, list[str]]:
    protocols: dict[str, str] = {}
    for entry in ledger.entries:
        call = entry.call
        if call.protocol == "tls" and entry.treatment not in _NEVER_SWEPT:
            link = f"{call.name.caller} -> {call.name.callee}"
            protocols[link] = protocols.get(link) or call.details.inner_protocol
    links = defaultdict(list)
    for link, protocol in protocols.items():
        links[protocol].append(link)
    return links
