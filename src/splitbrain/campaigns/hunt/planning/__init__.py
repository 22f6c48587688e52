"""Decides which run comes next, and lists what a hunt has not tried."""
