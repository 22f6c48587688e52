"""The Raft core, which performs no I/O. ``core.Raft`` is the node, and ``types`` its messages."""
