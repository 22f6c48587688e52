"""Models that apply the workload checkers to history files.

In a run, a checker trusts the history and takes its parameters from the run. A file model wraps
such a checker for histories from other sources. It validates every operation, translates the
formats of Jepsen and Maelstrom, and takes the parameters from options or infers them. ``base``
contains the shared code.
"""
