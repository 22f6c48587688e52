"""Brings a cluster to the state that a specification declares, and keeps it there.

    spec      ClusterSpec: the desired state, read from TOML, and the nodes derived from it
    state     ClusterState: the observed state
    rules     scaling rules, and the forecast of when a disk will be full
    plan      next_step(spec, state): the next safe step, with its reason
    loop      the control loop, which observes and acts through the Platform protocol
    testbed   a Platform for the nodes of a test or of ``splitbrain up``
    growth    a Platform of modeled stores, which simulates a week in seconds

The first four modules are free of side effects.
"""
