"""The checkers of the workloads ``objects`` and ``listing``.

Both treat each object as a register whose values are the numbers of its versions. ``requests`` has the
form of their operations in a history.

A listing counts as one read of each object. Each request is first compared with the versions that
were possible meanwhile (``read_after_write``). The search then leaves out the conditions that a
server ignores, so that one bug does not hide the others.
"""
