"""The programs in splitbrain's own pods. They need only the standard library of Python 3.9."""

LEASE_S = 20.0
"""A program undoes its faults and exits if splitbrain has been silent for this long."""
PING_S = 2.0
