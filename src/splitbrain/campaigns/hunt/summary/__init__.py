"""The verdict that a hunt prints when it ends."""
