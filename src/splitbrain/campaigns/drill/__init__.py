"""``splitbrain drill FILE.toml``: runs a matrix of tests, and compares the results with expectations.

The steps of a drill, one module each:

    form       the file as it is written, each key with its line
    matrix     its scenarios: the cross product, each a spec that resolves
    plan       which runs, in which order: the shard, seeds that failed before, expected times
    runner     the runs in turn, as far as signals and the deadline allow, and their record
    parallel   simulated runs that start before their turn, in a worker pool
    verdicts   the status of a run and of a scenario, and the exit code
    seeds      seeds that failed, stored beside the file
    execution  the whole drill with its directory, outputs and archive

form, matrix and plan start nothing, so a mistake in the file is reported before anything runs; plan and
verdicts are pure functions of plain data.

A drill has a directory of its own::

    store/drills/<name>/<time>/          index.html, drill.json, junit.xml
    store/drills/<name>/<time>/runs/     its run directories, as in any store
    store/drills/<name>/latest           the newest
"""
