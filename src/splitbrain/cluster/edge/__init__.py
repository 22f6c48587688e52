"""Edge proxies: a device can read and write while its link to the cluster is down.

A proxy runs beside its device.  It serves reads from a cache of limited age, and acknowledges a write
once it is in a queue on disk.  Writes reach the cluster later, in order, and take effect exactly once.

    core     pending writes, the cache, and the transaction that delivers a batch    pure
    queue    the durable queue, in SQLite
    proxy    EdgeProxy: connects these with any cluster
    server   the process of a real proxy

The workload ``edge`` runs proxies in simulation, where links fail and recover.  ``splitbrain edge``
runs a real one, with HTTP as the interface for the device's program.

**Exactly once.**  Writes are numbered.  The transaction that applies them first reads the number of the
last one that took effect, skips the writes up to it, and stores the new number together with their
effects.  So a batch whose commit has an unknown outcome can be sent again: the second attempt finds the
number, or conflicts with the first.  Numbers belong to the *identity* of a queue.  If a queue is lost,
its last number is unknown, so the new queue gets a new identity.
"""
