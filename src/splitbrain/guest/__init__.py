"""The code that runs inside a simulated Python process.

A *zygote* replaces the lowest layer of the standard library, imports the rest on top of it, and
then forks one process for each start of a node. ``threading``, ``socket``, ``selectors`` and
``asyncio`` are therefore the real modules. The other side is ``substrates.sim.python``.

- ``channel``: the messages that a process exchanges with the simulator.
- ``scheduler``: runs threads, which are greenlets, in an order that the seed chooses.
- ``thread_state``: gives each thread its own asyncio loop, task and unfinished lazy imports.
- ``preemption`` and ``stalls``: stop threads where CPython could, so that races occur.
- ``clocks``, ``entropy``, ``threads``, ``sockets``, ``polling`` and ``files``: the replacements.
- ``directories``, ``file_objects`` and ``memory_maps``: further replacements, which use ``files``.
- ``paths``: hides the real name of the node's directory.
- ``outside``: reports the use of files outside the data directory.
- ``garbage``: runs the garbage collector only where finalizers can safely block.
- ``semaphores``: the replacement for the locks of ``multiprocessing``.
- ``descriptors``: the table of simulated file descriptors, and pipes.
- ``signals``: delivers the signal for a clean shutdown.
- ``sqlite``: runs SQLite on the replacements, by means of the C callbacks in ``native``.
- ``escapes``: stops code that would bypass the simulation.
- ``machine_info``: finds shared libraries and the processor type without a subprocess.
- ``coverage``: loads the user's modules with coverage counters.
- ``program``: runs a command line, as ``python`` would.
- ``companion``: connects a program's standard input and output to other code.
- ``debugger``: stops in ``pdb``.
- ``zygote``: installs the replacements, and forks.

Importing these modules changes nothing. They must not import ``threading``, ``socket`` or
``random`` at module level, because those modules must load after the replacements are installed.
"""

from typing import Final

COMPANION: Final = "SPLITBRAIN_COMPANION"
"""The environment variable that requests a companion. Its lines are a Python file and arguments.

The file defines ``accompany(input_fd, output_fd, *arguments)``, which writes the program's input to
the first descriptor and reads the program's output from the second.
"""

EVERY_VARIABLE = "="
"""Stands for an iteration over the environment. No variable can have this name."""
