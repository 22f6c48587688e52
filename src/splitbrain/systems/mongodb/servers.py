"""The processes that a MongoDB node runs, and the versions that a test can use."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain import (
    Installation,
    Links,
    Node,
    NotInstalled,
    Program,
    TestSpec,
    Unsupported,
    split_address,
    together,
)
from splitbrain.systems.common.options import dotted
from splitbrain.systems.mongodb.settings import MAX_SHARDS, MongoOptions

REPLICA_SET: Final = "rs"
CONFIG: Final = "config"
SHARDS: Final = tuple(f"shard{number + 1}" for number in range(MAX_SHARDS))
"""The replica sets of a sharded cluster. Each listens on the node's port with the same name."""

_OLDEST: Final = (4, 2)
"""The first version with transactions across shards, and with updates that use a pipeline."""
_STORAGE: Final = (
    "--wiredTigerCacheSizeGB=0.25",
    "--oplogSize=256",
    # By default, each server preallocates 300 MB of journal files.
    "--wiredTigerEngineConfigString=log=(file_max=10MB,prealloc=false)",
)
_ABANDONED_TXN_S: Final = 6
"""An abandoned transaction blocks its documents for this long. MongoDB's default is 60 s."""
# Since 5.0, a server waits 15 s after SIGTERM. Older versions reject the parameter that shortens it.
_LAUNCH: Final = """\
directory=$1 shutdown=$2
shift 2
mkdir -p "$directory" && sync "${directory%/*}" || exit
case $("$1" --version) in
    *"version v4."*) exec "$@" ;;
    *) exec "$@" --setParameter "$shutdown=500" ;;
esac"""


def replica_sets(spec: TestSpec) -> tuple[str, ...]:
    """Return the names of the test's replica sets. The first one's primary counts as the leader."""
    shards = MongoOptions.of(spec).shards
    return (*SHARDS[:shards], CONFIG) if shards else (REPLICA_SET,)


def member_address(node: Node, replica_set: str) -> str:
    """Return the address under which a replica set lists the node."""
    return node.address if replica_set == REPLICA_SET else node.ports[replica_set]


def program_of(
    spec: TestSpec, node: Node, links: Links, parameters: Mapping[str, str] = {}
) -> Program:
    """Return a node's member of each replica set, and in a sharded cluster also its mongos."""
    members = [_mongod(node, name, parameters) for name in replica_sets(spec)]
    if len(members) == 1:
        return members[0]
    seeds = ",".join(sorted((node.ports[CONFIG], *links.at(CONFIG).values())))
    argv = ("mongos", f"--configdb={CONFIG}/{seeds}", *_listen(node.address))
    shutdown = "mongosShutdownTimeoutMillisForSignaledShutdown"
    return together("mongodb", *members, _launch("mongos", node, shutdown, argv))


def parameters_of(replica_set: str, given: Mapping[str, str]) -> dict[str, object]:
    """Return the server parameters of the members of a replica set."""
    defaults = {"transactionLifetimeLimitSeconds": _ABANDONED_TXN_S}
    if replica_set != REPLICA_SET:
        # A change stream waits for idle replica sets, which by default advance only every 10 s.
        defaults["periodicNoopIntervalSecs"] = 1
    if replica_set in SHARDS:
        # By default, a chunk cannot return to its previous shard for at least 15 minutes.
        defaults["orphanCleanupDelaySecs"] = 1
    return {**defaults, **given}


def _mongod(node: Node, replica_set: str, parameters: Mapping[str, str]) -> Program:
    argv = ["mongod", f"--replSet={replica_set}", f"--dbpath={node.data_dir}/{replica_set}"]
    argv += [*_listen(member_address(node, replica_set)), *_STORAGE]
    for name, value in parameters_of(replica_set, parameters).items():
        argv += ["--setParameter", f"{name}={value}"]
    if replica_set == CONFIG:
        argv.append("--configsvr")
    elif replica_set in SHARDS:
        argv.append("--shardsvr")
    return _launch(replica_set, node, "shutdownTimeoutMillisForSignaledShutdown", argv)


def _listen(address: str) -> list[str]:
    host, port = split_address(address)
    diagnostics = ("--setParameter", "diagnosticDataCollectionEnabled=false")
    return [f"--bind_ip={host}", f"--port={port}", "--nounixsocket", "--quiet", *diagnostics]


def _launch(name: str, node: Node, shutdown: str, argv: Sequence[str]) -> Program:
    directory = f"{node.data_dir}/{name}"
    return Program(name=name, argv=("sh", "-c", _LAUNCH, "sh", directory, shutdown, *argv))


def reject_unusable_servers(spec: TestSpec) -> None:
    """Raise NotInstalled or Unsupported if the servers on this machine cannot run the test."""
    is_sharded = MongoOptions.of(spec).shards > 0
    if upgrade := Installation(spec).upgrade("mongod"):
        old, new = (Installation.version(program)[1] for program in upgrade)
        if old[:2] != new[:2] and (is_sharded or not _is_next_series(old, new)):
            raise Unsupported(
                f"option upgrade-binaries: cannot upgrade MongoDB from {dotted(old)} to "
                f"{dotted(new)}. Choose a release of {dotted(old[:2])}, or, without sharding, "
                "of the next release series",
                option="upgrade-binaries",
            )
    for name in ("mongod", "mongos") if is_sharded else ("mongod",):
        selected = Installation(spec).selected("mongod")
        program = (
            Installation(spec).selected(name) if selected else Installation(spec).find(name)
        )
        if program is None:
            raise NotInstalled(
                f"mongodb requires {name}, which is not installed. Run micromamba create -y -p "
                "servers/mongodb -c conda-forge mongodb, and pass --option "
                "binaries=servers/mongodb/bin, or add the program's directory to the PATH."
            )
    version = Installation.version(str(program))[1]
    if version < _OLDEST:
        raise Unsupported(
            f"{program} is MongoDB {dotted(version)}, but splitbrain requires "
            f"{dotted(_OLDEST)} or later"
        )
    from splitbrain.systems.mongodb.driver import reject_newer_driver

    reject_newer_driver(version)


def _is_next_series(old: tuple[int, ...], new: tuple[int, ...]) -> bool:
    """Whether the new version can be the successor of the old one.

    >>> [_is_next_series((4, 2, 8), new) for new in ((4, 0, 1), (4, 4, 1), (5, 0, 1))]
    [False, True, False]
    """
    if old[:2] == _OLDEST:
        return new[:2] == (4, 4)
    return old[:2] < new[:2] <= (old[0] + 1, 0)
