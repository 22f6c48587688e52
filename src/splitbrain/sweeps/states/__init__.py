"""Reads the application's state, and compares what attempts have done to it.

1. ``servers`` and ``files`` turn all data into tables, and ``reading`` finds the ``changes`` of one
   attempt. Only these three do I/O. With ``buckets``, an SQL server sends only what has changed.
2. ``values`` parses the rows into fields. From equal attempts without faults, ``variation`` learns the
   ``patterns`` of a legitimate change, with the help of ``matching`` and ``naming``.
3. ``pairing`` sets an attempt's rows beside those patterns, ``differences`` describes the result, and
   ``leads`` groups the attempts. ``side_by_side`` and ``display`` prepare the rows for a verdict.
4. ``derivation`` chooses among the ``probes`` of a lead, and ``starter`` writes them as a check.
"""
