"""``splitbrain drill FILE.toml``: run a matrix of tests and compare results with expectations.

Each step of a drill has its own module:

    form       parses the file and records the line number of each key
    matrix     expands the file into scenarios and resolves their specs
    plan       selects and orders the runs, and estimates their duration
    runner     executes the runs in order until done, interrupted or out of time
    parallel   starts simulated runs ahead of time in a worker pool
    verdicts   computes the status of runs and scenarios, and the exit code
    seeds      stores failing seeds next to the drill file
    execution  ties the steps together, and writes the outputs and the archive

``form``, ``matrix`` and ``plan`` start nothing, so errors in the file are reported before the first
run. ``plan`` and ``verdicts`` are pure functions of plain data.

Each drill writes to a new directory::

    store/drills/<name>/<time>/          index.html, drill.json, junit.xml
    store/drills/<name>/<time>/runs/     run directories, in the usual layout
    store/drills/<name>/latest           link to the newest drill of this name
"""
