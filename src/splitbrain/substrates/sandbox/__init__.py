"""The sandbox in which a sweep runs, so that it cannot change what is not its own.

It needs no privileges. It prevents accidents, and is no defense against a hostile program::

    launch.SandboxedProcess                in the user's process
      `- supervisor                        outside the sandbox, and the parent of all orphans
           `- the sweep (inside.Sandbox)   with its proxy, servers, programs and commands

- ``seccomp`` holds each system call that names a destination, until ``network`` has decided.
- ``mounts`` puts a throwaway layer over the machine's files, and ``layer`` undoes its changes
  between attempts. Where that is impossible, ``paths`` decides about each change to a file.
- ``tracer`` stops a program at its changes to files, which ``file_changes`` reports to the proxy.
  A program requests that through ``attach``. ``sidecar`` does the same for a container.
- ``skipping`` gives the traced processes one clock, which skips the time in which all are idle.
- ``clients`` applies only ``network``, to the client programs of other tests.

The supervisor starts for every sweep, so its modules import only the standard library.
"""
