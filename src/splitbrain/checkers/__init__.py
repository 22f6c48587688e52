"""Checkers decide whether a history is valid.

They are pure functions with bounded time and memory, and they return *unknown* if they cannot
decide. The checkers are in the subpackages, and the modules here are what they share, beginning
with ``verdict``.
"""
