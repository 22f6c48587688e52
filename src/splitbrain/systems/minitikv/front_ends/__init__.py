"""Sessions that run a workload's transactions through the MySQL or MongoDB front end.

The usual drivers need real sockets, so they cannot run in a simulation. These sessions send the
same messages over in-memory connections, to front ends that run in the harness.

    base     the in-memory connections, and the base class of the sessions
    mysql    a client for text queries and prepared statements
    mongo    a client for transactions and retryable writes
"""
