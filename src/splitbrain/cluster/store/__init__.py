"""The minitikv store.

Each module imports only the modules below it::

    store                                    one node, which executes the effects of its peers
    pdlink, verbs                            placement driver, garbage collection, administration
    peer                                     one region on one store
    changes, transactions, reads, hashes     the components of a peer
    proposals                                the clients that are waiting for log entries
    effects, views                           a peer's requests, and its components' shared state
    regions, replies, deadlocks              pure rules, and the deadlock detector

A store is a state machine that reacts to messages, timers and completed disk writes. Its peers
share one log file, so that a single ``fsync`` covers many regions. A peer does no I/O, and its
components access it only through ``RegionView``. Each Raft command carries its region's epoch,
which is checked again when the command is applied, in case the region has changed meanwhile.
"""
