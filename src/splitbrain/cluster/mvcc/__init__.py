"""The transactional rules of one region, as in Percolator and TiKV: pure decisions over its columns.

Percolator (Peng and Dabek, OSDI 2010) builds transactions over many machines from single-row writes
and one timestamp oracle.  A transaction takes ``start_ts``, reads the snapshot at that timestamp, and
buffers its writes.  Then it locks all its keys (*prewrite*), takes ``commit_ts``, and replaces the lock
of one key, its *primary*, by a commit record: now it is committed.  The other locks are replaced later,
by any client: whoever meets one checks the primary.

    service              ``Mvcc``: every request, and every rule
    view                 the contract with a store; the columns as locks, versions and fates
    concurrency_manager  max_ts, locks that are decided but not applied, and latches
    codec                keys, locks and records as bytes
    safe_point           what is refused after garbage collection
    invariants           what must hold in all regions together, checked in simulation
"""
