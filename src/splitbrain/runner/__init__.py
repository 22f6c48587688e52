"""Runs and checks one test, from its spec to its verdict and report."""
