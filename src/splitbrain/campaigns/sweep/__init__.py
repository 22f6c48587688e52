"""Sweeps, which record the calls of a test and then repeat it with a fault at each of them.

settings.py     what the user can adjust
handle.py       ``Sweep``, the object that the test uses
execution.py    runs a sweep, and ``records.py`` stores it
search.py       the sequence of attempts, which begins with those of ``recording.py``
trials.py       retries and confirms an attempt, given its ``trace.py``
batch.py        the attempts that may run in parallel, and which must be repeated alone (pure)
jobs.py         runs a batch on ``copies.py``, as far as the ``machine.py`` has room
sharing.py      finds the files and ports that copies would share
cost.py         projects the time of the plan
executor.py     runs attempts on one application
plan.py         orders the attempts, first by their ``depths.py`` (pure)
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
snapshot.py     decides whether attempts begin from the data after a first start (pure)
passivity.py    checks the services that are declared passive (pure)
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
