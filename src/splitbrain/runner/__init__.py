"""Runs and checks one test: from a spec to its verdict and its report."""
