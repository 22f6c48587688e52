"""One clock for the traced processes of a sandbox, which can skip the time in which all are idle.

Its time is the real time plus an offset, which ``substrates.clocks`` adds in each process. The kernel
knows nothing of that offset, so its own timeouts are never early. The tracer notes each deadline at
the entry of its call, and ends the call if the deadline comes sooner than the kernel's.

- ``service``     connects the clock to the supervisor and its tracer
- ``clock``       the offset, and the steps from one deadline to the next
- ``calls``       the filters, and the calls that wait with a timeout
- ``timers``      alarms, POSIX timers and timer descriptors, which never reach the kernel
- ``threads``     decides whether all threads are blocked
- ``sockets``     finds the connections on which the kernel or an outside peer is at work
- ``file_times``  adds the offset to the times of new files

It works only on x86-64.
"""
