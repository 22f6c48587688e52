"""The clock agent, a small process that skews the clocks of one node's unmodified programs.

Programs read the time through the vDSO, a small library that the kernel maps into every process.
The agent traces the node's processes with ptrace, and redirects the time functions in each process's
private copy of the vDSO to a stub. The stub adds an offset that it reads from a page of memory
shared with the agent, so a fault changes only that page. A forked process inherits the patch, and a
process that calls ``exec`` is patched before its first instruction. Where this method is
unavailable, the agent uses libfaketime.

The agent outlives restarts of its node. It exchanges one JSON object per line::

    > {"n": 1, "verb": "listen", "socket": "/tmp/x/clock", "file": "/tmp/y/offset"}
    < {"n": 1, "ok": {"environment": {"SPLITBRAIN_CLOCK_AGENT": "/tmp/x/clock"}}}
    > {"n": 2, "verb": "clock-set", "offset_ns": 3000000000}
    < {"n": 2, "ok": {}}

When its standard input closes, the agent corrects the clocks. It then restores the processes of an
existing container, or waits for the processes that splitbrain started to exit.

- ``__main__``   the protocol and its verbs
- ``tracer``     follows the processes through fork, exec and signals
- ``patch``      installs and removes the stub in one process
- ``vdso``       finds the time functions, and relocates the instructions that the patch overwrites
- ``stub``       the stub's machine code and the layout of its page
- ``deadlines``  converts the absolute deadlines of system calls to the kernel's time
- ``ptrace``     the ptrace system call
- ``faketime``   the libfaketime method
- ``client``     splitbrain's side of the protocol

All modules except ``client`` also run on SSH hosts, so they must work with only the Python 3.9
standard library.
"""
