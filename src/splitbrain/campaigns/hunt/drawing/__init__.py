"""Draws the configuration of one run from a goal and a seed, within what the system supports."""
