"""The built-in workloads, each of which defines operations, a client adapter and checkers."""
