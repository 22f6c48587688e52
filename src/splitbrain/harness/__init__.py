"""Runs a test: generators choose operations, the interpreter times them, the driver executes them.

``generator/`` yields an operation from an immutable value, which sees a ``context``.  ``interpreter``
applies Jepsen's process semantics: given the time and the events, it says what to do and when.
``driver`` passes the operation to one of the ``workers``, whose client or nemesis carries it out, and
records its completion.  ``setup`` opens what a test needs, ``phases`` has the driver's own generators,
and ``validate`` checks what plugins return.
"""
