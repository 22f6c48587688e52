"""Bugs of SeaweedFS 4.09 on one node, without faults. Requires ``weed`` on the PATH."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from scripts.findings.checks import (
    control,
    early_start_key,
    false_conditions,
    finding,
    outcome,
    reads_during,
)
from scripts.findings.client import ACCESS_KEY, SECRET_KEY, Client
from scripts.findings.servers import HOST, Server, isolation, retry, running

PORT = 9001
COMMAND = f"""
    weed -logtostderr server -dir=. -ip={HOST} -ip.bind={HOST} -volume.max=100
    -master.peers=none -master.telemetry=false -filer.localSocket=@filer
    -s3 -s3.port={PORT} -s3.port.iceberg=0 -s3.localSocket=@s3
"""


def most_winners(client: Client, threads: int) -> int:
    """Return the largest number of puts that replaced the same version, in five rounds."""
    winners = []
    with ThreadPoolExecutor(threads) as pool:
        for _ in range(5):
            replace = partial(outcome, client.put, "lock", IfMatch=client.put("lock", "free"))
            results = list(pool.map(replace, ("a", "b", "c", "d")))
            winners.append(results.count("accepted"))
    return max(winners)


def racing_conditions(client: Client) -> None:
    control("winners among sequential puts", most_winners(client, threads=1), correct=1)
    finding("winners among concurrent puts", most_winners(client, threads=4), correct=1)


def etags(client: Client) -> None:
    def is_empty(etag: str) -> bool:
        return not etag.strip('"')

    control("empty ETag of a put", is_empty(client.put("put")), correct=False)
    finding("empty ETag of a copy", is_empty(client.copy("copy", "put")), correct=False)
    finding("empty ETag of an upload", is_empty(client.upload("upload")), correct=False)


def reads_during_copies(client: Client) -> None:
    """The object is overwritten, but never deleted."""
    client.put("source")
    client.put("target")
    read = partial(client.get, "target")
    bodies = reads_during(partial(client.put, "target"), read)
    control("NoSuchKey during puts", bodies.count(None), correct=0)
    bodies = reads_during(partial(client.copy, "target", "source"), read)
    finding("NoSuchKey during copies", bodies.count(None), correct=0)


def listings(client: Client) -> None:
    """The control has the same names in the same order, but without slashes."""
    for check, top, separator in ((control, "flat.", "."), (finding, "tree/", "/")):
        names = ("b-a", "b/a", "b/b", "b/c/a", "b0")
        keys = [top + name.replace("/", separator) for name in names]
        for key in keys:
            client.put(key)
        check("order", client.listing(top), correct=keys)
        listed = client.listing(top, StartAfter=keys[0])
        check("start-after", listed, correct=keys[1:])
        listed = client.listing(f"{top}b", StartAfter=keys[1])
        check("prefix and start-after", listed, correct=keys[2:])
        listed = client.listing(f"{top}b", MaxKeys=3)
        check("prefix and pages", sorted(listed), correct=keys)
        for key in keys:
            client.delete(key)
        check("prefixes after all deletes", client.listing(top, Delimiter="/"), correct=[])


def folders(client: Client) -> None:
    """Clients represent a folder by an empty object whose key ends with a slash."""
    for check, top, name in ((control, "files/", "a."), (finding, "folders/", "a/")):
        folder = top + name
        client.s3.put_object(Bucket=client.bucket, Key=folder)
        check("empty folder", client.listing(top), correct=[folder])


def main() -> None:
    server = Server(
        "weed", COMMAND.split(), AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY
    )
    client = Client(PORT)
    with running(server):
        retry(client.create_bucket)
        retry(client.put, "probe")
        false_conditions(client)
        racing_conditions(client)
        etags(client)
        reads_during_copies(client)
        listings(client)
        early_start_key(client)
        folders(client)


if __name__ == "__main__":
    with isolation():
        main()
