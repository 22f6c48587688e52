"""Models that apply the checkers of workloads to history files.

A run's checker trusts its history, and gets its parameters from the run.  A file model stands in front
of it: it validates every operation, translates the forms that Jepsen and Maelstrom write, and takes
the parameters from options or infers them.  ``base`` has what they share.
"""
