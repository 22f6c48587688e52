"""The checkers of what clients observed: one for each data type or guarantee of a workload."""
