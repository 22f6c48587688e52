"""Parsers that find the calls in a connection's bytes.

``base`` defines their interface, and ``detection`` chooses one for each connection. ``postgres``,
``mysql``, ``mongodb``, ``redis``, ``amqp``, ``http`` and ``http2`` read a ``stream`` in each
direction. ``signatures`` and ``sql`` remove the values from requests, and ``transactions`` names
commits after their writes. ``http_errors`` and ``http2_errors`` answer held calls with errors.
"""
