"""A cluster as it is declared: from a file to the steps that make it so, and keep it so.

    spec      ClusterSpec: what the user wants, read from TOML, and the nodes that follow from it
    state     ClusterState: what is observed
    rules     which stores the load asks for, and when a disk will be full
    plan      next_step(spec, state): the next safe step, with its reason
    loop      observes, decides and acts on a platform that it knows only by a Protocol
    testbed   such a platform: the nodes of a test, or of ``splitbrain up``
    growth    another one: modelled stores, which simulate a week in a moment

The first four are pure.
"""
