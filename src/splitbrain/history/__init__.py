"""Test histories and their file formats.

``op`` defines a single event, and ``history`` an immutable sequence of events. ``formats`` reads a
file in any supported format: splitbrain's own (``jsonl``), other JSON (``foreign_json``), Jepsen's
(``edn``, ``jepsen_text``, ``jepsen_store``), ``plume``, ``operation_records`` and ``etcd_report``.
Each reader returns ``file_events``, which ``event_order`` then sorts. ``renaming`` applies
``--field``, and ``stand_ins`` examines the fields that remain unused.
"""
