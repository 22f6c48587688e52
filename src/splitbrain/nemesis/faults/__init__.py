"""The faults that work on any system. Like a plugin, each module lists them in ``NEMESES``."""

ALL = ("partition", "kill", "power", "pause", "oom", "cpu", "clock", "network")
"""The faults in ``--nemesis all``. Their order affects the schedule that a seed produces."""

_STANDARD = """
    bit-flip client-net corruption delay disk-error disk-full disk-slow duplication loss
    one-way-delay rate reordering restart stale-messages truncate
"""
STANDARD = frozenset((*ALL, *_STANDARD.split()))
"""The generic faults that a hunt selects by the kinds in a system's ``FaultModel`` alone.

Never add a name here or to ``ALL``, because the seeds of existing systems would get different
schedules. A system opts in to any other fault by naming it in ``FaultModel(also=...)``.
"""
