"""The kernel's tables of the sockets of local processes. None of this requires root.

- ``listeners`` finds the socket that receives what is sent to an address.
- ``diagnostics`` reads the open TCP connections, and the peers of Unix sockets.
- ``unix_links`` finds the Unix sockets between nodes.
"""
