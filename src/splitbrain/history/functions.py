"""The usual names of functions, by whether they take an argument and return a result."""

from __future__ import annotations

from typing import Final

NEEDS_KEY: Final = frozenset({"read", "get", "delete", "cas"})
"""The functions of a register that can report that its key is absent."""

WITH_ARGUMENT: Final = frozenset(
    {"write", "put", "cas", "append", "add", "remove", "enqueue", "push", "broadcast", "transfer"}
    | {"send", "write-many", "contains", "echo", "txn"}
)  # fmt: skip
"""Functions whose invocation means nothing without a value."""
READS: Final = frozenset({"read", "get", "dequeue", "pop", "drain", "generate"})
"""Functions that take no argument, and whose completion holds a result."""
WITHOUT_VALUE: Final = frozenset({"delete", "acquire", "release", "crash", "leave", "return"})
"""Functions that need neither an argument nor a result."""
