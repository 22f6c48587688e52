"""The client against a TiKV-compatible cluster that is not minitikv. See ``rpc.stand_in``."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest

from splitbrain.cluster import Tls, connect
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.errors import Definite, HostError, RequestError
from tests.certificates import certificate

from .rpc.stand_in import StandIn, served

NEWEST = 2**64 - 1


@pytest.mark.parametrize("bounds", [(), (b"c", b"e")])
def test_unbounded_reverse_scan_returns_all_keys(bounds: Sequence[bytes]) -> None:
    keys = {letter.encode(): b"1" for letter in "abcdef"} | {b"\xff" * 20: b"1"}

    async def main() -> None:
        raw_cluster = StandIn(bounds)
        raw_cluster.raw = keys
        async with served(raw_cluster) as address, connect([address]) as client:
            pairs = await client.raw.scan(b"", reverse=True)
            assert [key for key, _ in pairs] == sorted(keys, reverse=True)
            assert [key for key, _ in await client.raw.scan(b"", b"d", reverse=True)] == [
                b"\xff" * 20, b"f", b"e", b"d",
            ]  # fmt: skip
        txn_cluster = StandIn([encode_key(bound) for bound in bounds])
        txn_cluster.committed = keys
        async with served(txn_cluster) as address, connect([address]) as client:
            async with client.begin(version=NEWEST) as txn:
                pairs = await txn.scan(reverse=True)
            assert sorted(key for key, _ in pairs) == sorted(keys)

    asyncio.run(main())


def test_cas_delete_is_rejected_instead_of_storing_an_empty_value() -> None:
    async def main() -> None:
        stand_in = StandIn()
        async with served(stand_in) as address, connect([address]) as client:
            await client.raw.cas(b"k", None, b"v")
            with pytest.raises(Definite, match="cannot delete a key with compare-and-swap"):
                await client.raw.cas(b"k", b"v", None)
            assert stand_in.raw == {b"k": b"v"}

    asyncio.run(main())


def test_client_connects_to_a_cluster_with_tls(tmp_path: Path) -> None:
    ca, ca_key = certificate(tmp_path, "server")
    cert, key = certificate(tmp_path, "client")
    credentials = grpc.ssl_server_credentials(
        [(ca_key.read_bytes(), ca.read_bytes())], cert.read_bytes(), require_client_auth=True
    )
    valid_tls = Tls(ca=str(ca), cert=str(cert), key=str(key))

    async def main() -> None:
        stand_in = StandIn()
        async with served(stand_in, credentials) as address:
            async with connect([address], tls=valid_tls) as client:
                await client.raw.put(b"k", b"v")
            assert stand_in.raw == {b"k": b"v"}
            for tls, message in (
                (None, "accepts TCP connections; if it requires TLS"),
                (
                    Tls(ca=str(cert), cert=str(cert), key=str(key)),
                    "check that its certificate is signed by",
                ),
            ):
                with pytest.raises(HostError, match=message):
                    async with connect([address], tls=tls, timeout_s=0.2):
                        raise AssertionError("the connection should have failed")

    asyncio.run(main())


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"ca": "none.pem"}, "cannot read the TLS ca file 'none.pem'"),
        ({"ca": __file__}, "is not in PEM format"),
        ({"ca": __file__, "cert": __file__}, "cert file is set, but the key file is not"),
    ],
)
def test_error_for_an_invalid_certificate_names_the_file(
    files: dict[str, str], message: str
) -> None:
    with pytest.raises(RequestError, match=message):
        Tls(**files).credentials()
