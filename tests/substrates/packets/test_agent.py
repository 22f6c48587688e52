"""The agent's logic without I/O, and the portability of its source code to SSH hosts."""

from __future__ import annotations

import ast
import random
import socket
import struct
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import splitbrain.substrates.agent as agent
from splitbrain.contracts.fault import Shape
from splitbrain.substrates.agent.endpoint import HEARTBEAT, Datagram, Tally, decode
from splitbrain.substrates.agent.firewall import State, chains_of, leftovers_text, restore_text
from splitbrain.substrates.agent.loop import Loop
from splitbrain.substrates.agent.shaper import LinkShape, ShapedLink, flip_bit
from splitbrain.substrates.packets.net import agent_faults
from splitbrain.substrates.real.links import LinkFault

SOURCES = sorted(Path(agent.__file__).parent.glob("*.py"))
MS = 1_000_000


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: path.name)
def test_sources_need_only_the_python_3_9_standard_library(path: Path) -> None:
    tree = ast.parse(path.read_text(), feature_version=(3, 9))
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.level == 1:
            continue
        names = [node.module] if isinstance(node, ast.ImportFrom) else []
        names += [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
        for name in names:
            assert name.split(".")[0] in sys.stdlib_module_names, f"{path.name} imports {name}"


def test_a_file_unwatched_by_an_earlier_callback_is_skipped() -> None:
    loop, called = Loop(), []
    pairs = [socket.socketpair() for _ in range(2)]
    for near, far in pairs:
        far.send(b"x")

        def callback(near=near) -> None:
            called.append(near)
            for end, _ in pairs:
                loop.unwatch(end)
            loop.stop()

        loop.watch(near, callback)
    loop.run()
    assert len(called) == 1
    for pair in pairs:
        for end in pair:
            end.close()


# --- rules --------------------------------------------------------------------------------------

FULL = State(
    cut_from=("10.0.0.2", "10.0.0.3"),
    cut_to=("10.0.0.254",),
    queue_from=("10.0.0.254",),
    queue_to=("10.0.0.4",),
    lose_to=(("10.0.0.5", 0.25),),
    exempt_ports=(22,),
)


def test_a_full_state_is_applied_in_one_restore() -> None:
    assert restore_text(chains_of(FULL), frozenset({"SPLITBRAIN-IN"})).splitlines() == [
        "*filter",
        ":SPLITBRAIN-IN - [0:0]",
        ":SPLITBRAIN-OUT - [0:0]",
        ":SPLITBRAIN-SHAPE-IN - [0:0]",
        ":SPLITBRAIN-SHAPE-OUT - [0:0]",
        "-A SPLITBRAIN-IN -p tcp --dport 22 -j RETURN",
        "-A SPLITBRAIN-IN -s 10.0.0.2/32 -j DROP",
        "-A SPLITBRAIN-IN -s 10.0.0.3/32 -j DROP",
        "-D INPUT -j SPLITBRAIN-IN",
        "-I INPUT 1 -j SPLITBRAIN-IN",
        "-A SPLITBRAIN-OUT -p tcp --sport 22 -j RETURN",
        "-A SPLITBRAIN-OUT -d 10.0.0.254/32 -j DROP",
        "-I OUTPUT 1 -j SPLITBRAIN-OUT",
        "-A SPLITBRAIN-SHAPE-IN -p tcp --dport 22 -j RETURN",
        "-A SPLITBRAIN-SHAPE-IN -m mark --mark 0x5b1a05 -j RETURN",
        "-A SPLITBRAIN-SHAPE-IN -s 10.0.0.254/32 -j NFQUEUE --queue-num 5151 --queue-bypass",
        "-I INPUT 1 -j SPLITBRAIN-SHAPE-IN",
        "-A SPLITBRAIN-SHAPE-OUT -p tcp --sport 22 -j RETURN",
        "-A SPLITBRAIN-SHAPE-OUT -m mark --mark 0x5b1a05 -j RETURN",
        "-A SPLITBRAIN-SHAPE-OUT -d 10.0.0.4/32 -j NFQUEUE --queue-num 5151 --queue-bypass",
        (
            "-A SPLITBRAIN-SHAPE-OUT -d 10.0.0.5/32 -m statistic --mode random "
            "--probability 0.25000000 -j DROP"
        ),
        "-I OUTPUT 1 -j SPLITBRAIN-SHAPE-OUT",
        "COMMIT",
    ]


def test_exempt_ports_alone_produce_no_rules() -> None:
    assert chains_of(State(exempt_ports=(22,))) == {}


def test_leftover_removal_affects_only_splitbrain_chains() -> None:
    listing = """-P INPUT ACCEPT
-N DOCKER
-N SPLITBRAIN-OUT
-N SPLITBRAIN-OUTER
-A INPUT -j SPLITBRAIN-OUTER
-A OUTPUT -j SPLITBRAIN-OUT
-A OUTPUT -j DOCKER
-A SPLITBRAIN-OUT -d 10.0.0.2/32 -j DROP
"""
    assert leftovers_text(listing).splitlines() == [
        "*filter",
        "-D OUTPUT -j SPLITBRAIN-OUT",
        "-F SPLITBRAIN-OUT",
        "-X SPLITBRAIN-OUT",
        "COMMIT",
    ]
    assert leftovers_text("-P INPUT ACCEPT\n-N DOCKER\n") == ""


# --- shapes -------------------------------------------------------------------------------------

SHAPES = st.builds(
    LinkShape,
    delay_ns=st.integers(0, 100 * MS),
    jitter_ns=st.integers(0, 100 * MS),
    loss=st.floats(0, 1),
    duplicate=st.floats(0, 1),
    reorder=st.floats(0, 1),
    corrupt=st.floats(0, 1),
    bits_per_s=st.sampled_from([0.0, 1e5, 1e9]),
)
ARRIVALS = st.lists(st.tuples(st.integers(0, 50 * MS), st.integers(20, 1500)), max_size=60)


@given(shape=SHAPES, arrivals=ARRIVALS)
def test_a_shaped_link_delays_packets_and_preserves_their_order(
    shape: LinkShape, arrivals
) -> None:
    link, now_ns, last_ns, bits = ShapedLink(shape, "seed"), 0, 0, 0.0
    for wait_ns, size in arrivals:
        now_ns += wait_ns
        fate = link.next_fate(now_ns, size)
        if fate is None:
            continue
        bits += size * 8
        assert fate.at_ns >= now_ns + shape.delay_ns
        assert fate.at_ns >= last_ns, "jitter must not reorder packets"
        if shape.bits_per_s:
            assert fate.at_ns >= bits / shape.bits_per_s * 1e9 - len(arrivals)
        elif not shape.jitter_ns:
            assert fate.at_ns == now_ns + shape.delay_ns
        last_ns = fate.at_ns


@given(shape=SHAPES, other_shape=SHAPES)
def test_the_fate_of_the_nth_packet_does_not_depend_on_earlier_packets(
    shape: LinkShape, other_shape: LinkShape
) -> None:
    link, other_link = ShapedLink(shape, "seed"), ShapedLink(other_shape, "seed")
    for _ in range(20):
        link.next_fate(0, 100)
        other_link.next_fate(0, 1400)
    link.shape = other_link.shape = LinkShape(loss=0.5, duplicate=0.5, reorder=0.5, corrupt=0.5)
    for _ in range(20):
        fate, other_fate = link.next_fate(10**18, 100), other_link.next_fate(10**18, 100)
        assert fate == other_fate


def test_a_saturated_link_drops_packets_that_would_wait_too_long() -> None:
    link = ShapedLink(LinkShape(bits_per_s=1e6), "seed")
    fates = [link.next_fate(0, 1250) for _ in range(100)]  # 10 ms each
    passed = [fate.at_ns for fate in fates if fate is not None]
    assert passed == [10 * MS * n for n in range(1, 52)]


def checksum(data: bytes) -> int:
    """Return the Internet checksum, which is 0 for data that includes a correct checksum."""
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


def packet_of(protocol: int, payload: bytes) -> tuple[bytes, bytes]:
    """Return an IPv4 packet with correct checksums, and its pseudo-header."""
    payload += bytes(len(payload) % 2)
    header = bytes(8) if protocol == 17 else bytes(12) + b"\x50" + bytes(7)
    checksum_offset = 6 if protocol == 17 else 16
    addresses = socket.inet_aton("10.0.0.1") + socket.inet_aton("10.0.0.2")
    pseudo = addresses + struct.pack("!HH", protocol, len(header) + len(payload))
    correct = checksum(pseudo + header + payload)
    header = (
        header[:checksum_offset] + struct.pack("!H", correct) + header[checksum_offset + 2 :]
    )
    ip = b"\x45" + bytes(8) + bytes([protocol]) + bytes(2) + addresses
    return ip + header + payload, pseudo


@given(
    protocol=st.sampled_from([6, 17]),
    payload=st.binary(max_size=40),
    position=st.floats(0, 1, exclude_max=True),
)
def test_corruption_flips_one_bit_and_invalidates_the_checksum(
    protocol, payload, position
) -> None:
    packet, pseudo = packet_of(protocol, payload)
    assert checksum(pseudo + packet[20:]) == 0
    corrupted = flip_bit(packet, position)
    assert len(corrupted) == len(packet)
    assert sum((a ^ b).bit_count() for a, b in zip(packet, corrupted, strict=True)) == 1
    assert corrupted[:20] == packet[:20]
    assert checksum(pseudo + corrupted[20:]) != 0


# --- counts -------------------------------------------------------------------------------------


def test_duplicate_and_reordered_datagrams_are_counted() -> None:
    draw = random.Random(3)
    numbers = list(range(1, 3001))
    sent = [n for n in numbers if draw.random() > 0.2]
    received = [n for n in sent for _ in range(1 + (draw.random() < 0.3))]
    tally, arrived, highest = Tally(same_clock=True), set(), 0
    duplicates = reordered = 0
    for n in sorted(received, key=lambda n: n + 4 * draw.random()):
        duplicates += n in arrived
        reordered += n not in arrived and n < highest
        arrived.add(n)
        highest = max(highest, n)
        tally.count(Datagram(HEARTBEAT, "n1", 7, n, n, 0), n + 10)
    assert tally.counts() == {
        "received": len(received),
        "duplicates": duplicates,
        "reordered": reordered,
        "lateness_ns": 10 * len(received),
        "damaged": 0,
    }
    tally.count(Datagram(HEARTBEAT, "n1", 8, 1, 0, 0), 0)
    tally.count(Datagram(HEARTBEAT, "n1", 7, 4000, 0, 0), 0)
    counts = tally.counts()
    assert counts["received"] == len(received) + 1, (
        "a new epoch is counted, and late datagrams from the old one are not"
    )
    assert (counts["duplicates"], counts["reordered"]) == (duplicates, reordered)


@given(st.binary(max_size=80))
def test_foreign_datagrams_are_ignored(data: bytes) -> None:
    assert decode(data, "s") is None


# --- faults -------------------------------------------------------------------------------------


def test_client_link_faults_are_injected_at_the_node() -> None:
    ips = {"n1": "10.0.0.1", "n2": "10.0.0.2"}
    gateways = {"n1": "10.0.0.254", "n2": "10.1.0.254"}
    client_shape = Shape(delay_ms=5, rate_kbps=100)
    node_shape = Shape(delay_ms=7, jitter_ms=1, rate_kbps=50)
    faults = agent_faults(
        ips,
        gateways,
        [
            LinkFault(links=(("client", "n1"), ("n2", "client"))),
            LinkFault(links=(("client", "n2"),), shape=client_shape),
            LinkFault(links=(("client", "n2"), ("n2", "n1")), shape=node_shape),
        ],
    )
    assert faults["n1"].cut_from == ("10.0.0.254",)
    assert faults["n1"].cut_to == ()
    assert (faults["n2"].cut_from, faults["n2"].cut_to) == ((), ("10.1.0.254",))
    assert faults["n2"].shape_from == {
        "10.1.0.254": Shape(delay_ms=12, jitter_ms=1, rate_kbps=50)
    }
    assert faults["n2"].shape_to == {"10.0.0.1": node_shape}
    assert faults["n1"].shape_to == faults["n1"].shape_from == {}
