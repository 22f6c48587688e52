"""The options of etcd, and the known bugs of its versions."""

from __future__ import annotations

from typing import Final, Literal

from splitbrain import (
    Evidence,
    Links,
    Node,
    Options,
    RequestError,
    TestSpec,
    may_have_fault,
    option,
)
from splitbrain.systems.common.options import reject_server_options

CONFIG_FILE: Final = "etcd.yaml"
PEER: Final = "peer"
_STALE_READS_FIXED: Final = {4: "3.4.42", 5: "3.5.28", 6: "3.6.9"}
"""For each minor version, the release that fixed stale reads after a pause."""


class EtcdOptions(Options, owner="etcd"):
    unsafe_no_fsync: bool = option(
        False,
        "Start the etcd members with fsync disabled. A power loss may then lose acknowledged "
        "writes.",
    )
    watch_progress: Literal["none", "periodic", "requested"] = option(
        "periodic",
        "The progress notifications that etcd's watches receive: none, those that etcd sends "
        "periodically, or also those that the client requests.",
    )
    watch_copies: int = option(
        0,
        "Number of copies of each etcd watch that share its gRPC stream. Their events are "
        "discarded, and only make the watch fall behind.",
        between=(0, 1000),
    )
    snapshot_entries: int | None = option(
        None,
        "Number of log entries after which an etcd member takes a snapshot, and that it keeps "
        "for lagging members. By default, etcd uses 100,000 and 5,000.",
        between=(1, 1_000_000),
    )
    compaction_batch_limit: int | None = option(
        None,
        "Number of revisions that an etcd compaction processes between two pauses. A low "
        "value makes compactions last longer. By default, etcd uses 1,000.",
        between=(1, 1_000_000),
    )


def reject_unused_options(spec: TestSpec) -> None:
    """Raise RequestError if an option would have no effect in this test."""
    options = EtcdOptions.of(spec)
    if spec.vocabulary != "watch" and (
        options.watch_copies or options.watch_progress != "periodic"
    ):
        name = "watch-copies" if options.watch_copies else "watch-progress"
        raise RequestError(
            f"the option {name} applies only to watches, which the {spec.workload} workload "
            "does not use. Remove the option, or run the watch workload"
        )
    reject_server_options(
        spec, ("snapshot-entries", "compaction-batch-limit", "unsafe-no-fsync")
    )


def peer_url(node: Node) -> str:
    return f"http://{node.ports[PEER]}"


def numbers_of(version: str) -> tuple[int, ...]:
    """Parse a version into a comparable tuple.

    >>> numbers_of("3.6.0-rc.1")
    (3, 6, 0)
    """
    return tuple(int(part) for part in version.partition("-")[0].split("."))


def bug_behind(spec: TestSpec, version: str, evidence: Evidence | None = None) -> str:
    """Describe a known bug of this version that the test may trigger, or return "".

    >>> bug_behind(TestSpec(workload="register", nemesis=("pause",)), "3.4.23")
    'etcd 3.4.23 may return stale reads after its leader was paused; this is fixed in 3.4.42'
    >>> bug_behind(TestSpec(workload="register", nemesis=("pause",)), "3.7.0")
    ''
    """
    major, minor, *_ = numbers = numbers_of(version)
    evidence = evidence or Evidence()
    may_have_crashed = may_have_fault(spec, "kill") and evidence.may_follow("kill")
    if (3, 5, 0) <= numbers < (3, 5, 3) and may_have_crashed:
        return f"etcd {version} may lose writes when a member is killed; this is fixed in 3.5.3"
    fixed_in = _STALE_READS_FIXED.get(minor, "")
    may_have_paused = may_have_fault(spec, "pause", "cpu")
    may_have_paused &= evidence.may_follow("pause", "cpu", on_leader=True)
    if major == 3 and fixed_in and numbers < numbers_of(fixed_in) and may_have_paused:
        return (
            f"etcd {version} may return stale reads after its leader was paused; this is "
            f"fixed in {fixed_in}"
        )
    return ""


def member_settings(node: Node, links: Links, address: str, data_dir: str) -> dict[str, object]:
    """Return the configuration of a founding member that serves clients at ``address``."""
    client_url = f"http://{address}"
    peer_addresses = links.at(PEER) if links else {}
    peers = {name: f"http://{peer}" for name, peer in peer_addresses.items()}
    peers[node.name] = peer_url(node)
    return {
        "name": node.name,
        "data-dir": data_dir,
        "listen-client-urls": client_url,
        "advertise-client-urls": client_url,
        "listen-peer-urls": peer_url(node),
        "initial-advertise-peer-urls": peer_url(node),
        "initial-cluster": ",".join(f"{name}={url}" for name, url in peers.items()),
    }
