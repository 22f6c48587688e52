"""Checkers for the workloads in ``systems.minitikv.workloads``."""
