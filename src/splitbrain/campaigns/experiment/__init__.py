"""``splitbrain experiment FILE.toml``: compares arms that differ in one setting.

An arm is a scenario of a drill and runs as one: its history is judged, and its run directory is kept.
An experiment adds:

    form       its file: the settings that all arms share, those of each arm, the claim
    execution  the arms in turn, their figures, and the record and page that are made from them

    store/experiments/<name>/<time>/          index.html, experiment.json
    store/experiments/<name>/<time>/runs/     its run directories, as in any store
"""
