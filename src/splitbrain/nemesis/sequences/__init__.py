"""Fault sequences: short scripts of faults that advance on the observed state of the cluster.

definition    declares a sequence, and what it needs
play          the steps that a sequence can take, built on ``clients`` and ``faults``
crash_points  chooses the next disk call at which a node crashes
compositions  draws the plays of ``composed-faults``
player        plays the sequences of a run in turn

The other modules are the library. Like a plugin, each lists its sequences in ``FAULT_SEQUENCES``.
"""
