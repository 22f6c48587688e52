"""Edge proxies, which let a device read and write while its link to the cluster is down.

A proxy runs alongside its device. It serves reads from a cache with bounded staleness, and
acknowledges a write as soon as the write is queued on disk. Writes reach the cluster later, in
order, and take effect exactly once.

    core     pending writes, the cache, and the transaction that delivers a batch (no I/O)
    queue    the durable queue, stored in SQLite
    proxy    EdgeProxy: connects the core and the queue to any cluster
    server   runs a proxy as a real process

The ``edge`` workload runs proxies in simulation, with links that fail and recover. ``splitbrain
edge`` runs a real proxy with an HTTP interface for the device's software.

**Exactly once.** Writes are numbered. The transaction that applies a batch reads the number of the
last applied write, skips the writes up to that number, and stores the new number atomically with
the remaining writes. A batch whose commit has an unknown outcome is therefore safe to resend: the
second attempt either reads the updated number or conflicts with the first attempt. Numbers are
scoped to a queue's *identity*. If a queue is lost, its last number is unknown, so its replacement
gets a new identity.
"""
