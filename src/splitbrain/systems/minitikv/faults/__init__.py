"""The faults that are specific to minitikv. Each module lists its faults in ``NEMESES``.

``cluster_view`` also defines the roles and partition shapes of the placement driver.
"""
