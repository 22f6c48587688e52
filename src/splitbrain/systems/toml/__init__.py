"""System files: systems that are described in TOML instead of Python.

``form`` reads and validates a file, and ``placeholders`` fills in its commands. ``description`` and
``deployment`` turn it into the two classes that a plugin would define. ``operations`` adds the methods
for the file's routine operations.
"""
