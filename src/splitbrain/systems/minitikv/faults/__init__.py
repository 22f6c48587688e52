"""The faults that only minitikv has.  Each module lists its faults in ``NEMESES``, as a plugin does.

``cluster_view`` also has the roles and partition shapes of the placement driver.
"""
