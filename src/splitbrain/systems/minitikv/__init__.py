"""minitikv as a system under test. The database itself is in ``splitbrain.cluster``.

This file imports nothing, so that the operator and other subpackages do not load the whole system.
"""
