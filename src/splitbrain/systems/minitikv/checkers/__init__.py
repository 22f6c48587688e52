"""The checkers of the workloads in ``systems.minitikv.workloads``."""
