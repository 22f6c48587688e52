"""Reduces a failing run to a smaller test with the same kind of anomaly."""
