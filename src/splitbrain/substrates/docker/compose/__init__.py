"""A private copy of a Compose project, whose containers call each other through the proxy.

``config`` reads the project. Compose builds its images, and creates one container for each service
that never starts. ``replica`` uses these as templates for the containers that do run
(``container``), with their own storage (``volumes``) and a network in which the names of other
services lead to the proxy (``router``). ``sockets`` observes their ports.

Only ``config`` and ``sockets`` can be imported without the Python package ``docker``.
"""
