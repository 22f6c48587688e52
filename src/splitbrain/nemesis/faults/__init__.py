"""The faults that work on any system.  Each module lists them in ``NEMESES``, as a plugin does."""

ALL = ("partition", "kill", "power", "pause", "oom", "cpu", "clock", "network")
"""The faults of ``--nemesis all``.  The random schedule of a seed depends on their order."""
