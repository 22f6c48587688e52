"""The interface that systems had before ``SystemUnderTest``. It must not gain any members.

base.py        ``System``
adapter.py     presents such a system as a ``SystemUnderTest``
programs.py    ``ProgramSystem``, ``EndpointSystem`` and ``NamespacedSystem``
extended.py    gives a current description the old interface, so that old plugins can extend it
bundled.py     does so for ``SqlSystem`` and the bundled systems
lifecycles.py  the old classes of running systems
"""

CLIENT_PROGRAM_OPTION = "client-program"
