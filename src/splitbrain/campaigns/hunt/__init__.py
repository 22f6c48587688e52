"""``splitbrain hunt``: thousands of short simulated runs, each in a world drawn from its seed.

    target     what is hunted, and the worlds that suit it
    worlds     a seed's world: workload, nodes, options and faults
    steering   which world next: a fresh one, or one near a world that reached a rare place
    tasks      what workers do: simulate a spec; run it again with a report; shrink it
    workers    processes of this machine, or this process
    dask_workers, remote  the workers of a Dask cluster, and the code that runs there
    findings   failed runs, grouped by cause
    records    the hunt's directory, from which the next hunt continues
    campaign   what all hunts of a directory have found and reached, and its page
    execution  a whole hunt
    selftest   a hunt for each seeded bug

worlds, steering and findings are pure.
"""
