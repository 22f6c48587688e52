"""Bugs of MinIO 2025.01.20. Requires ``minio`` on the PATH.

MinIO's guarantee for clusters excludes ext4. To use another file system, set TMPDIR.
"""

import contextlib
import os
import time
from functools import partial

from botocore.exceptions import ClientError

from scripts.findings.checks import control, false_conditions, finding, reads_during, show
from scripts.findings.client import ACCESS_KEY, SECRET_KEY, Client
from scripts.findings.servers import HOST, Server, isolation, retry, running

SINGLE_PORT = 9000
PORTS = (9001, 9002, 9003, 9004)


def server(port: int, drives: list[str]) -> Server:
    return Server(
        str(port),
        ["minio", "server", "--certs-dir", "certs", "--address", f"{HOST}:{port}", *drives],
        MINIO_ROOT_USER=ACCESS_KEY,
        MINIO_ROOT_PASSWORD=SECRET_KEY,
        MINIO_API_LIST_QUORUM="strict",
        MINIO_UPDATE="off",
        MINIO_CALLHOME_ENABLE="off",
        MINIO_BROWSER="off",
        MINIO_CI_CD="1",  # allows drives on the root file system
    )


def write_to_all_drives(client: Client, key: str) -> None:
    client.put(key)
    for port in PORTS:
        os.stat(f"{port}/{client.bucket}/{key}/xl.meta")


def listing_during_overwrites(writer: Client, reader: Client) -> None:
    """A race without faults. The object is overwritten, but never deleted."""
    writer.put("race/unchanged")
    overwrite = partial(writer.put, "race/overwritten")
    overwrite()
    listings = reads_during(overwrite, partial(reader.listing, "race/"), count=300)
    misses = sum("race/unchanged" not in listing for listing in listings)
    control("listings without the unchanged object", misses, correct=0)
    misses = sum("race/overwritten" not in listing for listing in listings)
    finding("listings without the overwritten object", misses, correct=0)


def listing_during_deletes(client: Client) -> None:
    """A race without faults. No key ever has the prefix "deletes/last/"."""
    for number in range(30):  # prolongs the scan of the directory
        client.put(f"deletes/{number}")
    put = partial(client.put, "deletes/last")
    read = partial(client.listing, "deletes/", Delimiter="/")

    def put_and_delete() -> None:
        put()
        client.delete("deletes/last")

    put()
    prefixes = sum("deletes/last/" in listing for listing in reads_during(put, read))
    control("object listed as a prefix during puts", prefixes, correct=0)
    prefixes = sum("deletes/last/" in listing for listing in reads_during(put_and_delete, read))
    finding("object listed as a prefix during deletes", prefixes, correct=0)


def abandoned_overwrites(writer: Client, reader: Client) -> None:
    """A race without faults. The client disconnects at different stages of its overwrites."""
    keys = [f"abandoned/{number}" for number in range(100)]
    start = time.monotonic()
    for key in keys * 2:
        writer.put(key)
    put_s = (time.monotonic() - start) / (2 * len(keys))
    unlisted = set(keys) - set(reader.listing("abandoned/"))
    control("unlisted after complete puts", len(unlisted), correct=0)

    for share in (0.8, 0.7, 0.6, 0.5, 0.4, 0.3):
        for key in keys:
            writer.abandon_put(key, after_s=share * put_s)
    time.sleep(10)  # lets the servers finish these puts
    listed = set(reader.listing("abandoned/", Delimiter="/"))
    finding("unlisted after abandoned puts", len(set(keys) - listed), correct=0)
    finding("objects listed as prefixes", len(listed - set(keys)), correct=0)
    missing = [key for key in keys if reader.get(key) is None]
    finding("NoSuchKey after abandoned puts", len(missing), correct=0)
    accepted = 0
    for key in keys:
        with contextlib.suppress(ClientError):
            writer.put(key, IfMatch='"wrong"')
            accepted += 1
    finding("wrong If-Match accepted after abandoned puts", accepted, correct=0)

    deleted = []
    for key in keys:
        with contextlib.suppress(ClientError):  # some objects no longer have a write quorum
            writer.delete(key)
            deleted.append(key)
    listed = set(reader.listing("abandoned/", Delimiter="/"))
    prefixes = [key for key in deleted if f"{key}/" in listed]
    finding("deleted objects listed as prefixes", len(prefixes), correct=0)


def reads_on_a_stale_node(servers: list[Server], stale: Client, writer: Client) -> None:
    """One node misses three writes, and then loses its peers. An error would be correct."""
    for key in ("unchanged", "overwritten", "deleted"):
        retry(write_to_all_drives, writer, key)
    servers[0].kill()
    retry(writer.put, "overwritten", "new")
    retry(writer.put, "created")
    retry(writer.delete, "deleted")
    servers[1].kill()  # the writer's node would heal the objects
    servers[0].start()
    retry(stale.put, "probe")
    control("listing with three nodes", stale.listing("created"), correct=["created"])

    servers[2].kill()
    control("get of an unchanged object", retry(stale.get, "unchanged"), correct="old")
    try:
        finding("get with two nodes", stale.get("overwritten"), correct="new")
    except ClientError as error:
        show(f"not reproduced  get with two nodes: {error}")

    servers[3].kill()
    time.sleep(2)  # the node caches the state of its peers' drives
    try:
        finding("listing with one node", stale.listing("created"), correct=["created"])
        finding("stale listing with one node", stale.listing("deleted"), correct=[])
    except ClientError as error:
        show(f"not reproduced  listing with one node: {error}")

    for peer in servers[1:]:
        peer.start()
    retry(write_to_all_drives, stale, "recovered")
    control("get with four nodes", stale.get("overwritten"), correct="new")


def folder_as_prefix(client: Client) -> None:
    """The prefix of the listing is also the key of an object."""
    keys = ["folder/", "folder/a"]
    for key in keys:
        client.put(key, "")
    control("pages of two keys", client.listing("folder/", MaxKeys=2), correct=keys)
    finding("pages of one key", client.listing("folder/", MaxKeys=1), correct=keys)


def one_node() -> None:
    client = Client(SINGLE_PORT)
    with running(server(SINGLE_PORT, ["single"])):
        retry(client.create_bucket)
        false_conditions(client)
        folder_as_prefix(client)
        listing_during_deletes(client)


def four_nodes() -> None:
    drives = [f"http://{HOST}:{port}{os.getcwd()}/{port}" for port in PORTS]
    servers = [server(port, drives) for port in PORTS]
    first, second = Client(PORTS[0]), Client(PORTS[1])
    with running(*servers):
        retry(first.create_bucket)
        retry(write_to_all_drives, first, "first")
        retry(write_to_all_drives, second, "second")
        listing_during_overwrites(first, second)
        abandoned_overwrites(first, second)
        reads_on_a_stale_node(servers, first, second)


if __name__ == "__main__":
    with isolation():
        one_node()
        four_nodes()
