"""Finds out whether a node serves a client program, because a port opens before there is a leader."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any, Final

from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.client_program.process import Open
from splitbrain.systems.jsonlines import confirmed

_RESPONSES: Final = frozenset(
    {"not-supported", "no-such-key", "cas-mismatch", "write-conflict"}
)
"""Errors that waiting would not end, or that only a working server returns."""


def _probe(vocabulary: str, key: str) -> tuple[str, str, Mapping[str, Any]]:
    """Return a description, the required reply, and a request that no workload notices."""
    match vocabulary:
        case "kv":
            return "a read of an absent key", "error 20", {"type": "read", "key": key}
        case "txn":
            return "a read of an absent key", "null", {"type": "txn", "txn": [["r", key, None]]}
        case "kafka":
            return "a poll of a new log", "poll_ok", {"type": "poll", "offsets": {key: 0}}
        case "queue":
            return "a dequeue from a new queue", "error 20", {"type": "dequeue", "key": key}
        case "rpc":
            return "a read of a new counter", "0", {"type": "read_counter", "key": key}
        case _:  # an earlier attempt may still hold its lock
            request = {"type": "acquire", "key": f"{key}-{secrets.token_hex(4)}"}
            return "an acquisition of a new lock", "acquire_ok", request


def probe_key(prefix: str, vocabulary: str) -> str:
    """Each vocabulary has its own key, because a server may keep all types in one namespace."""
    return f"{prefix}ready" if vocabulary == "kv" else f"{prefix}ready-{vocabulary}"


async def why_unserved(open_session: Open, node: str, vocabulary: str, prefix: str) -> str:
    """Send a request in a new session, and return why it got no response, or ""."""
    description, expected, request = _probe(vocabulary, probe_key(prefix, vocabulary))
    try:
        connection, ask = await open_session(node)
        try:
            confirmed(request["type"], await ask(request))
            if request["type"] == "acquire":
                await ask({**request, "type": "release"})
        finally:
            await connection.end()
    except (Definite, Undetermined) as error:
        if error.code in _RESPONSES:
            return ""
        rule = f"reply with {expected}, and follow any redirect to the leader"
        if error.code == "timeout":
            rule = (
                "flush its output after each reply, and start in time (--option op-timeout=N)"
            )
        return (
            f"{description} through {node} failed with '{error}'. If the server works, note that "
            f"the client program must {rule}"
        )
    return ""
