"""Runs unmodified Python programs in the simulator.

Each start of a node is a real process that takes turns with the simulator. The code inside that
process is ``splitbrain.guest``. This package is the simulator's side:

- ``support``: the machines and interpreters on which this works.
- ``process``: starts zygotes, forks processes from them, and exchanges one step at a time.
- ``machine``: connects a process to virtual time and to the network.
- ``tcp``: TCP and UDP on top of the simulated links.
- ``disk``: a node's files, and what a power loss leaves of them.
- ``instrument``: compiles the user's code with coverage counters.
- ``command``: turns a command line into what the interpreter should run.
- ``node`` and ``testbed``: the ``Node`` and ``Testbed`` of such a test.

A separate process is necessary because discarding a greenlet would run its ``finally`` blocks and
flush its buffers, which hides crash bugs. TCP is on this side because connections outlive a killed
process. Each turn is expensive, so a process waits at a disk call or log line only if a fault may
strike there (``observers``). The plugin's clients run in one more such process.
"""
