"""Reads everything that one member stores, for the comparison of replicas."""

from __future__ import annotations

from typing import Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite
from splitbrain.systems.etcd.member import Member

_PAGE_KEYS: Final = 500


async def contents_of(member: Member) -> dict[str, object]:
    """Return the member's keys, leases and revision, and the hash of its older revisions.

    A member serves a linearizable read from its own store, once it has caught up with the leader.
    """
    contents: dict[str, object] = {}
    start, revision = b"\0", 0
    while True:
        page = await member.ask(
            pb.RangeRequest(key=start, range_end=b"\0", limit=_PAGE_KEYS, revision=revision)
        )
        revision = revision or page.header.revision
        contents |= {f"key {_text(kv.key)}": _describe(kv) for kv in page.kvs}
        if len(page.kvs) < _PAGE_KEYS:
            break
        start = page.kvs[-1].key + b"\0"
    for lease in (await member.ask(pb.LeaseLeasesRequest())).leases:
        contents[f"lease {lease.id:x}"] = "present"
    contents["the current revision"] = revision
    contents["the hash of all revisions"] = await _hash(member, revision)
    return contents


async def _hash(member: Member, revision: int) -> int | None:
    """Return None after a compaction, because the hash then depends on the member's progress."""
    try:
        response = await member.ask(pb.HashKVRequest(revision=revision))
    except Definite as error:
        if error.code != "collected":
            raise
        return None
    return None if response.compact_revision > 0 else int(response.hash)


def _describe(kv: pb.KeyValue) -> str:
    lease = f", lease {kv.lease:x}" if kv.lease else ""
    revisions = f"revisions {kv.create_revision} to {kv.mod_revision}"
    return f"{_text(kv.value)} (version {kv.version}, {revisions}{lease})"


def _text(data: bytes) -> str:
    return data.decode(errors="backslashreplace")
