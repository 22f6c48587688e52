"""The client: raw operations and transactions, over regions that split, move and change their leader.

    raw             RawClient: single keys, scans and batches
    txn             TxnClient and Transaction: transactions as the user sees them
      txn_state       the state that the next ones share, and failpoints that pause a transaction
      snapshot        its reads, and how they treat other transactions' locks
      commit          its commit, and the meaning of each outcome
      group_commit    many small transactions committed as one
      resolver        the status of other transactions, whose locks it resolves
    gc              GarbageDriver: moves the safe point below which old versions are collected
    region_client   RegionClient: sends requests to the region of a key; all of the above use it
      region_cache    regions, their leaders, and stores               pure
      balancer        which replica gets a request; circuit breakers   pure
      backoff         how long to wait before a retry, and when to give up
      outcome         the meaning of an answer: applied, not applied or unknown
    pd_client       PdClient: PD's leader, timestamps in batches, regions

A read goes ``Transaction.get``, ``Snapshot.get``, ``RegionClient.ask`` and ``send``, ``Caller.call``; a
write waits for ``Transaction.commit``, which is ``Committer.commit`` and, for each region, ``send``.

Nothing here knows a network or a clock: requests go through a ``Caller``, waits through a ``Pacer``,
both of ``splitbrain.env``, and random numbers come from a stream that the caller passes.  (asyncio is
used for tasks and futures only.)  ``cluster.connect`` provides all of that for other programs.
"""
