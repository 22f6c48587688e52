"""Checkers decide whether a history is valid.  They are pure and bounded, and may answer *unknown*.

``verdict`` has the result of a checker, ``budget`` its limits of time and memory, and ``compose`` runs
several checkers as one.  ``linearizable``, ``isolation`` and ``transactions`` are the large checkers.
``file_models`` applies the checkers of workloads to history files.
"""
