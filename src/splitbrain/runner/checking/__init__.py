"""Takes a history from a file, a stored run or a live run to its verdict.

The algorithms are in ``checkers``, and do no I/O. This package reads their input and chooses them:

- ``check`` and ``options`` implement ``splitbrain check``, and ``follower`` checks a live run.
- ``evaluation`` selects the checkers, and combines their results.
- ``ways`` chooses between the whole history and its parts, which ``long_history`` checks.
  ``capacity`` warns before a run whose history may be too long for both.
- ``field_audit``, ``readings``, ``ambiguity`` and ``plume_levels`` handle the files of other tools,
  in which a field or the order of events can have several meanings.
"""
