"""The faults that only minitikv has."""
