"""``splitbrain hunt``: many short runs with random configurations. ``execution`` has the main loop."""
