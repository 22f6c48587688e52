"""Turns the findings of a sweep into its verdict, in the brief and the full form. It does no I/O."""
