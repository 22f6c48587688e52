"""Workloads and additional checks that require minitikv or one of its front ends."""
