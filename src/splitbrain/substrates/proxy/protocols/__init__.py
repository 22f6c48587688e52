"""Parsers that find the calls in a connection's bytes.

``base`` defines their interface, and ``detection`` chooses one for each connection. ``postgres``,
``mysql``, ``redis`` and ``http`` read a ``stream`` in each direction. ``shapes`` and ``sql`` remove
the values from requests, and ``transactions`` names commits after their writes.
"""
