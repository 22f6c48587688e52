"""Holds a fault back until its *trigger point*, such as a log line, a new leader or a request.

- ``points`` arms a fault, and releases it when its point is reached.
- ``events`` parses the points that can be observed from outside a program. ``event_watch`` waits
  for one, through ``real_events`` or ``simulated_events``.
- The ``call_`` modules select a call between nodes, hold it in the proxy, and act on it. Sweeps
  use the same ``call_points`` and ``call_actions``.
"""
