"""The checkers of the workloads in ``systems.minitikv.workloads``.  Like all checkers, they are pure."""
