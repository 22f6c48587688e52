"""The outputs of an experiment: its record, its outcome text, its page and the claims page."""
