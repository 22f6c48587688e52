"""Sweeps, which record the calls of a test and then repeat it with a fault at each of them.

settings.py     what the user can adjust
handle.py       ``Sweep``, the object that the test uses
execution.py    runs and stores the attempts
search.py       the sequence of attempts, with their retries and confirmations
plan.py         orders the attempts (pure)
selection.py    decides how many faults each call gets (pure)
ledger.py       accounts for every call, by its faults or by a reason (pure)
gaps.py         finds what may have written without a fault, including ``leaks.py`` (pure)
verdict.py      the verdict of all attempts (pure)
attempt.py      one execution of the test, which ``storage.py`` writes as a run directory
calls.py        the calls of an attempt, and the faults at them (pure)
traffic.py      numbers the calls of an attempt, apart from the ``exclusions.py``
idle.py         recognizes polls and heartbeats (pure)
quiet.py        decides when a check counts
triggers.py     selects the calls that the proxy holds
faults.py       injects the faults
programs.py     waits for the application's processes to start, and restarts them
startup.py      starts them in order before the test, with or without a fault
race.py         runs concurrent requests one call at a time
application.py  what a sweep needs from the application; see ``stack.py`` and ``compose.py``
roles.py        finds the programs, jobs and servers of a Compose project (``servers``, ``probing``)
bypasses.py     finds traffic outside the proxy (``destinations``, ``compose_bypasses``)
commands.py     a test that consists of commands
replay.py       repeats a stored attempt

The test runs in the caller's thread. Everything else runs on an event loop in another thread
(``loop.py``).
"""
