"""Decides which calls get which faults, and what the results add up to. It does no I/O."""
