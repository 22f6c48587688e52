"""Executes a hunt's tasks in worker processes on this machine."""
