"""``splitbrain verify``: repeats the test of a finding until the finding is present or gone.

``stored`` prepares a ``Build`` for a run (``runs``) or for a sweep's attempt (``attempts``), and
``execution`` alternates the builds. The rule is ``results.findings.decision``.
"""
