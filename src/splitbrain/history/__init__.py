"""Histories of tests, and the file formats in which they are stored.

``op`` is one event, and ``history`` an immutable sequence of events.  ``formats`` reads a file in any
known format: the harness's own (``jsonl``), other JSON (``foreign_json``), Jepsen's (``edn``,
``jepsen_text``, ``jepsen_store``) and ``plume``.  Each reader returns ``file_events``, which
``event_order`` puts in order.
"""
