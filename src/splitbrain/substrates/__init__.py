"""Substrates, the environments in which nodes run: sim, local, netns, docker, ssh and kubernetes.

Import each substrate from its own module, such as ``splitbrain.substrates.local``. This package
imports nothing, so that node and proxy processes load only the code they need.

Faults work on unmodified programs:

- On ``local``, each link goes through a TCP ``proxy``, which needs no root. The other real
  substrates run an ``agent`` in each node's network namespace. A probe cannot show that nodes have
  no other path, so ``sockets.unix_links`` lists the Unix sockets between them.
- A second proxy has separate links for each worker (``proxy.routes``), so that faults between
  clients and servers never affect readiness checks.
- ``clocks`` traces a node's processes, and patches their time functions.
- ``lossy_disk`` holds a node's data in a FUSE file system. At a disk call, it can withhold its
  response until the caller has been killed.
- For upgrades, ``real.binaries`` puts the selected directory first on the node's ``PATH``.
"""
