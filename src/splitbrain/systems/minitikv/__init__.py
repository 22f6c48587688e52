"""minitikv as a system under test.  ``splitbrain.cluster`` has the database itself.

This file imports nothing, so that the operator and other subpackages do not load the whole system.
"""
