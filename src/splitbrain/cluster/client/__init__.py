"""The client: raw operations and transactions on regions that split, move and change leaders.

    raw             RawClient: single keys, scans and batches
    txn             TxnClient and Transaction: the public transaction API
      txn_state       a transaction's shared state, and failpoints that pause it
      snapshot        snapshot reads, and how they handle other transactions' locks
      commit          the commit protocol and its possible outcomes
      group_commit    commits many small transactions as one
      resolver        checks the status of other transactions and resolves their locks
    gc              GarbageDriver: advances the GC safe point
    region_client   RegionClient: routes requests to regions, for all of the above
      region_cache    cached regions, leaders and stores (no I/O)
      balancer        replica selection and circuit breakers (no I/O)
      backoff         how long to wait before a retry, and when to give up
      outcome         classifies a response as applied, not applied or unknown
    pd_client       PdClient: finds PD's leader, batches timestamps, looks up regions

A read passes through ``Transaction.get``, ``Snapshot.get``, ``RegionClient.ask``,
``RegionClient.send`` and ``Caller.call``. A write is buffered until ``Transaction.commit``, which
calls ``Committer.commit`` and then ``send`` for each region.

This package does not access the network or the clock directly. It sends requests through a
``Caller`` and sleeps through a ``Pacer`` (both in ``splitbrain.env``), and draws random numbers
from a stream that is passed in. It uses asyncio only for tasks and futures. ``cluster.connect``
sets all of this up for applications.
"""
