"""The options of Redis Cluster, and the conditions for its routine operations."""

from __future__ import annotations

from splitbrain import Installation, Options, TestSpec, option
from splitbrain.systems.common.options import dotted


class ClusterOptions(Options, owner="redis"):
    primaries: int = option(
        3,
        "Number of shards of redis-cluster or valkey-cluster. The remaining nodes are divided "
        "among the shards as replicas. An automatic failover needs at least 3 shards.",
        between=(1, 1_000_000),
    )


def installed_version(spec: TestSpec, server: str) -> tuple[str, tuple[int, ...]] | None:
    """Return the server's product and version, or None if it is not on this machine."""
    program = Installation(spec).find(server)
    return Installation.version(program) if program and spec.uses_local_programs else None


def why_no_failover(spec: TestSpec) -> str | None:
    needed = 2 * ClusterOptions.of(spec).primaries
    if len(spec.nodes) < needed:
        return f"needs a replica for every primary. Use --nodes {needed} or more"
    return None


def why_no_migration(spec: TestSpec) -> str | None:
    if ClusterOptions.of(spec).primaries < 2:
        return "needs at least 2 shards. Increase the option primaries"
    return None


def why_no_atomic_migration(spec: TestSpec) -> str | None:
    server = "valkey-server" if spec.system == "valkey-cluster" else "redis-server"
    if installed := installed_version(spec, server):
        product, version = installed
        if version < ((8, 4) if product == "Redis" else (9, 0)):
            return (
                f"needs Redis 8.4 or Valkey 9.0, but {server} is version {dotted(version)}. "
                "Select a newer version with --option binaries=DIRECTORY"
            )
    return why_no_migration(spec)
