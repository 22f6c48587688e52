"""Sweeps, which record the calls of a test and then repeat it with a fault at each of them.

``execution`` runs a sweep. The test runs in the caller's thread, and everything else runs on an
event loop in another thread.
"""
