"""``splitbrain hunt``: many short runs with random configurations.

configurations  chooses the next run, and applies the user's settings to it
simulated       draws the configuration of a run of a system that is written for the simulator
draws           holds what the next two have in common
real            draws the configuration of a run on real nodes
programs        draws the configuration of a run of a simulated Python program
code_coverage   accumulates the branch coverage of such a program
determinism     compares two runs of such a program with the same seed
observations    summarizes a run on real nodes, using log_templates
feedback        steers toward the configurations whose summaries or coverage were rare
cluster_workers runs several clusters of real nodes at once
recovery_watch  ends a run on real nodes early if waiting for its recovery is pointless
tasks           the tasks (simulate, rerun with a report, shrink) and the local workers
dask_workers    runs simulations on a Dask cluster, and dask_clusters runs real nodes there
code_digest     verifies that Dask workers have the same code as this machine
findings        failed runs, grouped by cause
records         the hunt directory, from which a later hunt resumes, and its HTML page
execution       the main loop of a hunt
selftest        runs one hunt for each seeded bug
"""
