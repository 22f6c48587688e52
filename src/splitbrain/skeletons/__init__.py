"""The templates of ``splitbrain new``, and the stand-in server that a generated plugin tests.

This package is at the top level because generated plugins refer to it.
"""
