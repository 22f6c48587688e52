"""The templates of ``splitbrain new``, and the stand-in server that a generated plugin tests."""
