"""Starts and resets the application of a sweep, which is a stack or a Compose project."""
