"""The faults that work on any system. Like a plugin, each module lists them in ``NEMESES``."""

ALL = ("partition", "kill", "power", "pause", "oom", "cpu", "clock", "network")
"""The faults in ``--nemesis all``. Their order affects the schedule that a seed produces."""
