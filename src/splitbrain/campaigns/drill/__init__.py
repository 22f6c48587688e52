"""``splitbrain drill FILE.toml``: runs a matrix of tests, and compares the results with expectations.

The steps of a drill, one module each:

    form         the file as it is written, each key with its line       (contracts.toml_lines)
    matrix       its scenarios: the cross product, each a spec that resolves
    plan         which runs, in which order: shard, seeds that failed before, expected times
    runner       the runs, one after the other, and their record
    gate         whether a run may begin: signals, the deadline
    run_outcome  one run and its record, even if it breaks            (in_process)
    worker_pool  simulated runs that start before their turn, in parallel  (worker, jobs)
    verdicts     the results of a run, a scenario and the whole drill
    seeds        seeds that failed, stored beside the file
    archive      the evidence of unexpected results, in one file

form, matrix and plan start nothing, so a mistake in the file is reported before anything runs; plan and
verdicts are pure functions of plain data.

A drill has a directory of its own::

    store/drills/<name>/<time>/          index.html, drill.json, junit.xml
    store/drills/<name>/<time>/runs/     its run directories, as in any store
    store/drills/<name>/latest           the newest
"""
