"""What each fault of a sweep does to the call that it strikes, for ``splitbrain list faults``."""

from __future__ import annotations

from typing import Final

DESCRIPTIONS: Final = {
    "lost-reply": "Lets the call execute, and resets the connection before the reply.",
    "kill": "Kills the caller just before or after the call executes, and restarts it.",
    "callee-kill": "Kills a program with files just after it has replied, and restarts it.",
    "graceful-stop": "Sends the caller its stop signal, as a deploy does, and restarts it.",
    "dropped-request": "Resets the connection before the request arrives.",
    "late-request": "Delivers the request late, even if the caller has given up.",
    "pause": "Suspends the caller just before it sends the request.",
    "partition": "Resets all connections from the caller to the callee for a while.",
    "silent-partition": "Keeps the connections to the callee open, but delivers nothing for a while.",
    "outage": "Makes the callee unreachable until the caller stops retrying the call.",
    "overtake": "Holds a call while the background workers run, in a repeatable order.",
    "cut-reply": "Closes an HTTP connection in the middle of the reply's body.",
    "error-reply": "Lets an HTTP or gRPC call execute, and answers it with status 503.",
    "error-500": "Lets an HTTP or gRPC call execute, and answers it with status 500.",
    "error-504": "Lets an HTTP or gRPC call execute, and answers it with status 504.",
    "rejected-request": "Answers an HTTP or gRPC call with status 503, without executing it.",
    "rejected-500": "Answers an HTTP or gRPC call with status 500, without executing it.",
    "rejected-504": "Answers an HTTP or gRPC call with status 504, without executing it.",
    "rate-limit": "Answers an HTTP or gRPC call with status 429, without executing it.",
    "deadlock": "Makes a database statement fail with a deadlock.",
    "serialization-failure": "Makes a database transaction fail with a serialization failure.",
    "read-only": "Makes a connection's writes fail as they do on a demoted primary.",
    "server-restart": "Restarts a database or a broker with its data, at a call or between actions.",
    "replica-lag": "Keeps the replicas from applying a write for a while.",
    "sqlite-busy": "Holds the lock of an SQLite database for longer than the program waits.",
    "redelivery": "Makes a broker deliver an acknowledged message again, after later ones.",
    "webhook-redelivery": "Repeats an HTTP request of the test after its last action (not in 'all').",
    "long-outage": "Makes a worker's callee unreachable until the horizon (not in 'all').",
    "data-loss": "Restarts a cache or a broker without its data, before the test (not in 'all').",
    "power": "Kills all programs with files, and discards what they have not synced (not in 'all').",
    "disk-full": "Makes a change to a file fail because the disk is full (not in 'all').",
    "disk-error": "Makes a change to a file, or a sync, fail with an I/O error (not in 'all').",
}
