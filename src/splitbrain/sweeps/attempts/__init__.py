"""Executes the test once, injects its faults, and stores it as a run."""
