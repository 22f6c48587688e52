"""``splitbrain hunt``: many short runs with random configurations.

chooser         chooses the next run
plan            orders the goals of a hunt of a program, and plan_draws configures their runs
configurations  turns that choice into a spec, with the user's settings
simulated       draws the configuration of a run of a system that is written for the simulator
simulated_plan  orders the runs of such a system, and simulated_scope configures them
simulated_sequences  draws the settings of its runs with fault sequences
scope           the workloads, nodes and faults that a hunt of a program may use
omissions       explains why the others are left out
draws           draws the configuration of a run of a program, from distributions and fault_draws
code_coverage   accumulates the branch coverage of a simulated Python program
determinism     compares two runs of such a program with the same seed
observations    summarizes a run of a program
cluster_workers runs several clusters of real nodes at once
recovery_watch  ends a run on real nodes early if waiting for its recovery is pointless
tasks           the tasks (simulate, rerun with a report, shrink) and the local workers
node_runs       the parts of those tasks that run on real nodes
dask_workers    runs simulations on a Dask cluster, and dask_clusters runs real nodes there
code_digest     verifies that Dask workers have the same code as this machine
findings        failed runs, grouped by cause
evidence        describes each kind of anomaly in a failed run
triage          decides which failures are new findings
follow_ups      schedules the confirmation and the shrinking of findings, whose state is in cases
records         the hunt directory, from which a later hunt resumes, and its HTML page
request         the parameters, the progress and the result of a hunt
execution       the main loop of a hunt, whose totals and queue are in state
policies        what the loop does differently in a simulation and on real nodes
pod_policy      what it does differently on Kubernetes, whose state is queried by pods
untried         lists what a finished hunt did not try
counting        adds a finished run to the totals
selftest        runs one hunt for each seeded bug
"""
