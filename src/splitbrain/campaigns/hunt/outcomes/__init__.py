"""What runs have shown, as plain data that can cross processes."""
