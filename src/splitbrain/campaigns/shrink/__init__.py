"""Finds a smaller test that has the same kind of anomaly."""
