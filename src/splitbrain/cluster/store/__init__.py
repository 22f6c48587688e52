"""The store of minitikv.

Each module imports only those below it::

    store                                    one node: carries out the effects of its peers
    pdlink, verbs                            placement driver, garbage collection, administration
    peer                                     one region on one store
    changes, transactions, reads, hashes     components of a peer
    proposals                                which client waits for which log entry
    effects, views                           what a peer requests; what its components share
    regions, replies, deadlocks              pure rules, and the deadlock detector
"""
