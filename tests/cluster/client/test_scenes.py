"""The outcome of commits, and the status of other transactions, by the answers of stores: ``scenes/``.

    on Prewrite TimeoutError; PrewriteReply errors=(Abort ?)   answers to this kind of request, the last
                                                               one for ever
    commit async a,x                                           a transaction that puts these keys
    read x,x                                                   one that reads them, one after the other
    status x a 990ms ttl_ms=100                                the status of this lock's transaction

Other requests succeed.  The effects are the outcome, and the requests that were sent; ``...`` marks
repeated ones.
"""

from __future__ import annotations

import itertools
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.cluster.messages.key_errors import LockInfo
from splitbrain.cluster.messages.region import Context
from splitbrain.errors import Definite
from tests.cluster.scenes import check, parse, play, show

from .scripted import FAILURES, Stores, client, commit

SCENES = sorted((Path(__file__).parent / "scenes").glob("*.txt"))


def run(stores: Stores, line: str) -> list[str]:
    verb, rest = line.split(maxsplit=1)
    if verb == "on":
        name, answers = rest.split(maxsplit=1)
        stores.answers[name] = [
            FAILURES[answer]() if answer in FAILURES else parse(answer)
            for answer in answers.split("; ")
        ]
        return []
    stores.sent.clear()
    if verb == "commit":
        outcome = stores.run(commit(stores, *rest.split()))
    else:
        outcome = stores.run({"read": read, "status": status}[verb](stores, rest))
    groups = itertools.groupby(show_request(request) for _, request in stores.sent)
    return [
        outcome,
        *(f"{text}{'' if len(list(repeated)) == 1 else '  ...'}" for text, repeated in groups),
    ]


def show_request(request: Any) -> str:
    """Without fields that are the same in all requests; of the context only the locks to ignore."""
    context = Context(
        resolved_locks=request.context.resolved_locks,
        committed_locks=request.context.committed_locks,
    )
    text = show(msgspec.structs.replace(request, context=context))
    return re.sub(r" (ttl_ms|txn_size|max_commit_ts)=\S+", "", text)


async def read(stores: Stores, keys: str) -> str:
    txn_client = client(stores, op_timeout_s=0.3)
    txn = await txn_client.begin()
    try:
        values = [await txn.get(key.encode()) for key in keys.split(",")]
    except Definite as error:
        return f"definite: {error.code}"
    await txn_client.regions.background.wait_idle()
    return f"{show(tuple(values))}{' after a pause' if stores.sleeps else ''}"


async def status(stores: Stores, line: str) -> str:
    txn_client = client(stores)
    result = await txn_client.resolver.status(
        parse(line, LockInfo), 0, txn_client.regions.new_budget()
    )
    return show(result) or "rolled back"


@pytest.mark.parametrize("path", SCENES, ids=lambda path: path.stem)
def test_scene(path: Path, request: pytest.FixtureRequest) -> None:
    check(path, request, lambda text: play(text, Stores, run))
