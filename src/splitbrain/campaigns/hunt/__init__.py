"""``splitbrain hunt``: thousands of short simulated runs, each in a world drawn from its seed.

worlds        what is hunted, the world of a seed, and which world comes next
tasks         what workers do (simulate, repeat with a report, shrink), and the local workers
dask_workers  the workers of a Dask cluster
code_digest   compares the code of those workers with that of this machine
findings      failed runs, grouped by cause
records       the hunt's directory, from which the next hunt continues, and its page
execution     a whole hunt
selftest      a hunt for each seeded bug
"""
