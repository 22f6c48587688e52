"""Runs the scenes in ``scenes/``, which map store responses to commit outcomes and statuses.

    on Prewrite TimeoutError; PrewriteReply errors=(Abort ?)   sets the responses to a request
                                                               type; the last one repeats
    commit async a,x                                           commits a write of these keys
    read x,x                                                   reads these keys in order
    status x a 990ms ttl_ms=100                                checks a lock's transaction status

All other requests succeed. Each command's expected output is its outcome, followed by the requests
that were sent. ``...`` marks a repeated request.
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
    """Format a request, omitting constant fields and all context except the lock lists."""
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
