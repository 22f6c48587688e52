"""The transaction rules of Percolator and TiKV, as pure functions of one region's column families.

Percolator (Peng and Dabek, OSDI 2010) builds distributed transactions from single-row writes and a
timestamp oracle. A transaction obtains ``start_ts``, reads the snapshot at that timestamp, and
buffers its writes. To commit, it locks all its keys (*prewrite*) and obtains ``commit_ts``. It then
replaces the lock on one key, its *primary*, with a commit record, which is the commit point. The
other locks are replaced later. Any client that encounters one of them can resolve it by checking
the primary.

    service              ``Mvcc``, which implements all requests and rules
    view                 the interface to a store, and typed access to locks and versions
    concurrency_manager  max_ts, in-memory locks that are not applied yet, and latches
    codec                the binary encoding of keys, locks and records
    safe_point           requests that must be rejected after garbage collection
    invariants           invariants across all regions, checked in simulation
"""
