"""Workloads, and checks for any workload, that need minitikv or one of its front ends."""
