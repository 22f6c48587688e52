"""Counts and stores finished runs, and follows each failure until it is confirmed and shrunk."""
