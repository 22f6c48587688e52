"""Prints results, and contains the checks that apply to several stores."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from botocore.exceptions import ClientError

from scripts.findings.client import Client

T = TypeVar("T")


def show(line: str) -> None:
    print(line, flush=True)  # noqa: T201


def finding(name: str, actual: object, *, correct: object) -> None:
    if actual == correct:
        show(f"not reproduced  {name}: {actual!r}")
    else:
        show(f"REPRODUCED      {name}: {actual!r} instead of {correct!r}")


def control(name: str, actual: object, *, correct: object) -> None:
    """Exit if a similar case without the bug's trigger also has a wrong result."""
    if actual != correct:
        raise SystemExit(f"CONTROL FAILED  {name}: {actual!r} instead of {correct!r}")
    show(f"control passed  {name}: {actual!r}")


def outcome(request: Callable[..., object], *arguments: str, **condition: str) -> str:
    """Send a conditional request, and return "accepted" or "rejected"."""
    try:
        request(*arguments, **condition)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] in (404, 409, 412):
            return "rejected"
        raise
    return "accepted"


def reads_during(
    write: Callable[[], object], read: Callable[[], T], count: int = 100
) -> list[T]:
    """Return the results of several reads, during which another thread repeats a write."""
    done = threading.Event()

    def keep_writing() -> None:
        while not done.is_set():
            write()

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_writing)
        try:
            results = [read() for _ in range(count)]
        finally:
            done.set()
    writer.result()
    return results


def false_conditions(client: Client) -> None:
    """Send writes whose conditions are false, one at a time."""
    client.put("source", "copied")
    stale = client.put("key", "old")
    client.put("key", "new")

    result = outcome(client.put, "key", IfMatch=stale)
    control("put with a stale If-Match", result, correct="rejected")
    result = outcome(client.copy, "key", "source", IfMatch=stale)
    finding("copy with a stale If-Match", result, correct="rejected")
    result = outcome(client.copy, "key", "source", IfNoneMatch="*")
    finding("copy with If-None-Match onto an object", result, correct="rejected")
    result = outcome(client.delete, "key", IfMatch=stale)
    finding("delete with a stale If-Match", result, correct="rejected")

    for write in (client.put, client.upload):
        client.delete("key")
        result = outcome(write, "key", IfMatch=stale)
        finding(f"{write.__name__} with If-Match after a delete", result, correct="rejected")


def early_start_key(client: Client) -> None:
    """A start key that sorts before the prefix must not change a listing."""
    for key in ("early/a", "early/b/a", "early/c", "early/d"):
        client.put(key)
    control("prefix without a start key", client.listing("early/d"), correct=["early/d"])
    listed = client.listing("early/d", StartAfter="early/b/a")
    finding("start key before the prefix", listed, correct=["early/d"])
