"""Runs attempts on several copies of the application, as far as the machine has room.

A copy is a new process, because a fork would share the connections of the user's fixtures. The
sweep's own process keeps the plan and repeats every failure, so pytest's report of a failure never
has to cross processes.
"""
