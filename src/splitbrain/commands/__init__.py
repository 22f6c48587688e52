"""One module per command. Each parses its flags, calls a lower layer, and prints the result.

Each command module defines a click object named ``command``. The modules ``flags``, ``help``,
``completers`` and ``output`` are shared.

``splitbrain --help`` imports every command module. To keep it fast, they import the lower layers
inside their functions.
"""
