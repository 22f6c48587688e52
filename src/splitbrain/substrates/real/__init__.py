"""Code shared by the substrates whose nodes are real operating system processes.

It keeps the state of nodes, their files and ports, and the active network faults. Each substrate
adds a ``Host``, which is the machine or container of a node, and an ``Instance``, which is one
execution of the node's program.
"""
