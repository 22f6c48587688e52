"""The kernel's evidence of the connections of local processes. None of it requires root.

- ``recorder`` runs in a node's keeper, and records where the node's processes connect. It uses
  ``interception`` to see their system calls, and ``listeners`` to find the other end.
- ``resumption`` continues the calls that a signal interrupts only because the process is traced.
- ``notification`` replaces ``interception`` for the recorder if a program fails under ptrace.
- ``file_changes`` uses the same interception to report their changes to files to the proxy.
  With ``busy_lock``, it can make an SQLite database busy.
  ``sidecar`` does that for the processes of a container.
- ``diagnostics`` reads the TCP connections to given ports, whichever process has opened them.
"""
