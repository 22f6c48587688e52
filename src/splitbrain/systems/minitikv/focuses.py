"""Settings that the rarest states of minitikv's protocols need together; see ``System.focuses``.

They come from the places that hunts reach least often, not from the seeded bugs.
"""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.contracts.choices import Focus

FOCUSES: Mapping[str, Focus] = {
    # Transactions roll each other back halfway, and stores choose commit timestamps that others have
    # as start timestamps.
    "contention": {
        "split-keys": (None,),
        "workload": ("mix", "append", "txn-kv", "bank", "mini", "monotonic"),
        "nodes": (1, 3),
        "concurrency": (10, 20),
        "rate": (100.0,),
        "time-limit": (5.0,),
        "keys": (2, 3, 5),
        "key-life": (100, 1000),
        "read-share": (0.2, 0.5),
        "regions": (3, 6),
        "txn-mode": ("both",),
        "commit-path": ("async", "mixed"),
        "lock-ttl-ms": (20, 50),
        "sim-client-loss": (0.05, 0.1),
        "count of changes": (0, 1),
        "failures": ("client-pause", "client-drop", "pause", "kill"),
    },
    # Regions split, merge and move while a replica is away, which then needs a snapshot.
    "lagging replica": {
        "split-keys": (None,),
        "workload": ("kv", "register", "mix"),
        "nodes": (3, 4),
        "rate": (50.0, 100.0),
        "time-limit": (10.0, 20.0),
        "interval": (1.0, 2.0),
        "pd": ("beside", "apart"),
        "replicas": (3,),
        "keys": (5, 6, 12),
        "snapshot-every": (5, 10),
        "snapshot-tail": (0,),
        "merge-keys": (1000,),
        "merge-pause-s": (0.5,),
        "region-heartbeat-s": (0.3,),
        "count of changes": (2, 3),
        "changes": ("split", "merge", "move-peer", "unplanned-change"),
        "count of partitions": (1,),
        "count of failures": (1,),
        "failures": ("kill", "power", "pause"),
        "rotation": ("storm",),
        "moments": (0.5, 0.9),
    },
    # Regions split again and again, while leaders change and replicas apply their logs late.
    "splits": {
        "workload": ("kv", "set", "mix", "txn-set"),
        "nodes": (3, 4),
        "concurrency": (10, 20),
        "rate": (100.0,),
        "time-limit": (5.0, 10.0),
        "interval": (1.0,),
        "pd": ("beside", "apart"),
        "replicas": (3,),
        "read-share": (0.2,),
        "regions": (1, 2),
        "split-keys": (10,),
        "merge-keys": (None,),
        "slow-apply-ms": (20.0,),
        "slow-commit-ms": (20.0, 200.0),
        "snapshot-every": (5,),
        "snapshot-tail": (0,),
        "count of changes": (2, 3),
        "changes": ("split", "transfer", "shuffle-leaders", "shuffle-peers"),
        "count of partitions": (1,),
        "failures": ("kill", "power", "pause"),
        "rotation": ("storm",),
    },
    # The placement driver's leader is deposed with requests in its log, and comes back later.
    "driver failover": {
        "split-keys": (None,),
        "workload": ("mix", "monotonic", "snapshot-reads", "versioned", "bank"),
        "nodes": (3, 4),
        "rate": (10.0, 20.0),
        "time-limit": (10.0, 20.0),
        "interval": (1.0, 2.0),
        "tso-window-s": (0.1, 1.0),
        "id-block": (1, 10),
        "pd-snapshot-every": (5,),
        "count of changes": (2, 3),
        "changes": ("pd-transfer", "split", "move-peer"),
        "count of partitions": (1,),
        "shapes": ("isolate-pd-leader,isolate-pds,isolate-leader",),
        "failures": ("pause", "power"),
        "disturbances": ("clock",),
        "rotation": ("storm",),
    },
}
