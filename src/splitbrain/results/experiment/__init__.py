"""The outputs of an experiment: its record, its outcome as text, its page, and the page of claims."""
