"""``splitbrain hunt``: thousands of short simulated runs with random configurations.

configurations  draws a run configuration from a seed, and chooses the next one to run
tasks           the tasks (simulate, rerun with a report, shrink) and the local workers
dask_workers    runs tasks on a Dask cluster
code_digest     verifies that Dask workers have the same code as this machine
findings        failed runs, grouped by cause
records         the hunt directory, from which a later hunt resumes, and its HTML page
execution       the main loop of a hunt
selftest        runs one hunt for each seeded bug
"""
