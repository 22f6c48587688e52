"""One module per command of the command line: its flags, one call into a lower layer, and its output.

Each module defines a click object named ``command``.  ``flags`` and ``output`` are shared.

``splitbrain --help`` imports every module of this package, so they import the layers that do the work
inside their functions.
"""
