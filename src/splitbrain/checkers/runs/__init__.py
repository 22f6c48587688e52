"""The checkers of a run with any workload: crashes, errors, and whether it tested enough."""
