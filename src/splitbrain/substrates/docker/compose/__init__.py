"""A private copy of a Compose project, whose containers call each other through the proxy.

``config`` reads the project, and the table in ``keys`` decides what is kept, changed or rejected.
Compose builds the images (``builds``, ``dockerfile``), and creates one container for each service
that never starts. ``replica`` uses these as templates for the containers that do run
(``container``), with their own storage (``volumes``). In their network, the names of other services
lead to the proxy (``router``), and a ``firewall`` for each node logs (``packet_log``) or rejects all
other traffic. The router and the firewalls are containers of the same kind (``namespace``).
``sockets`` observes the ports. ``tracing`` reports a program's changes to files, and starts it
through a ``launcher``.

A run or a hunt needs no proxy, so Compose itself starts its copy, from a ``cluster_file``.
``client_access`` keeps its clients away from the ``original``, and runs programs through
``confinement``.

``container``, ``replica``, ``tracing`` and ``volumes`` require the Python package ``docker``.
"""
