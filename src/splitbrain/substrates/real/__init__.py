"""Code shared by the substrates whose nodes are real operating system processes."""
