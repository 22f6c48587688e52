"""Runs the clients of a simulated program in the simulator.

A plugin's client uses sockets, threads and clocks like any other Python code, so it needs a
simulated process too. All clients of a run share one, together with methods such as ``is_ready``.

- ``remote``: calls methods of objects in the other process. Both sides use it.
- ``client_process``: the harness's side, which starts that process.
- ``agent``: the code inside that process.
"""
