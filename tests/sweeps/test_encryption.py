"""The advice about encrypted links, from a real ClientHello to the verdict."""

import contextlib
import ssl
from dataclasses import replace

import pytest

from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.detection import ConnectionParser
from splitbrain.sweeps.calls import NO_FAULTS
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.conclusion import conclude
from splitbrain.sweeps.verdicts.flags import COMMAND_FLAGS
from tests.sweeps.test_plan import call

POSTGRES = [("client", bytes.fromhex("0000000804d2162f")), ("server", b"S")]
GREETING = b"\x0a8.0.0\0" + bytes(13) + b"\xff\xff" + bytes(29)
MYSQL = [
    ("server", len(GREETING).to_bytes(4, "little") + GREETING),
    ("client", b"\x20\0\0\x01\x01\x0a" + bytes(30)),
]


def client_hello(protocols):
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.set_alpn_protocols(protocols)
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="db").do_handshake()
    return sent.read()


@pytest.mark.parametrize(
    ("start", "offered", "lost", "remedy"),
    [
        (POSTGRES, [], "serialization-failure and read-only", "sslmode=disable"),
        ([], ["postgresql"], "serialization-failure and read-only", "sslmode=disable"),
        (MYSQL, [], "read-only", "sslMode=DISABLED"),
        ([], ["http/1.1"], "rate-limit", "http://"),
        ([], ["h2"], "rate-limit", "gRPC"),
        ([], [], "rate-limit and read-only", "redis://"),
    ],
)
def test_verdict_names_the_link_its_lost_faults_and_the_remedy(start, offered, lost, remedy):
    parser, parts = ConnectionParser(), []
    for sender, data in [*start, ("client", client_hello(offered))]:
        parts += parser.from_client(data) if sender == "client" else parser.from_server(data)
    (hello,) = [part for part in parts if isinstance(part, ParsedCall)]
    calls = [
        replace(call("TLS", caller=caller), protocol=hello.protocol, details=hello.details)
        for caller in ("web", "mock")
    ]
    settings = SweepSettings(faults=("rate-limit", "serialization-failure", "read-only"))
    plan = SweepPlan(settings, protected=["mock"], unkillable=[])
    plan.add_recordings([calls, calls])
    plan.account(NO_FAULTS, calls)
    conclusion = conclude(SweepFindings(), plan, settings, COMMAND_FLAGS)
    full, brief = "\n".join(conclusion.full), "\n".join(conclusion.brief)
    assert f"so {lost} cannot be injected" in full
    for text in (full, brief):
        assert "warning    web -> db used" in text
        assert remedy in text
