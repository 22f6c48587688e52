"""Packet-level link faults, injected by an agent in each node's network namespace.

- ``client``   the client for one agent, over local pipes or any other stream
- ``net``      ``PacketNet``, the ``Net`` of a testbed whose nodes have agents
- ``testbed``  base classes for such testbeds and their hosts
"""
