"""A store's data: the log (``logfile``), its ``commands``, and the state machine (``columns``)."""
