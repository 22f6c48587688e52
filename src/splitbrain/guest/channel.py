"""The connection between a simulated process and the simulator, which take turns.

The simulator sends a *step*: ``(monotonic_ns, wall_ns, observer_generation, events)``. The process
runs until all of its threads are blocked, and replies with ``(effects, deadline_ns, is_held)``.
Events and effects are tuples that start with their name. A *held* process has stopped in the middle
of a call, and continues that call in the next step.

Each message is a 4-byte length followed by ``marshal`` data.
"""

from __future__ import annotations

import marshal
import os
import posix
from collections.abc import Callable
from typing import Any, Final, NoReturn

MARSHAL_VERSION: Final = 2
"""Later versions depend on reference counts, which would make the heap differ between runs."""

ROOT_FD: Final = 900
"""The node's directory. Paths through this descriptor are the same in every run."""
ROOT: Final = f"/proc/self/fd/{ROOT_FD}"
CHANNEL_FD: Final = 901
TRACEBACK_FD: Final = 902
"""The file that receives the traceback when the kernel or the watchdog stops the process."""
COVERAGE_FD: Final = 903
"""A file with one byte for each block of the user's code, shared by all nodes."""
COVERAGE_BYTES: Final = 1 << 20

INSTALLED: Final = b"+"
"""A zygote's first message. It has replaced the standard library, and has not run other code yet."""

Message = tuple[Any, ...]

effects: Final[list[Message]] = []
"""The effects that the simulator has not received yet."""
handlers: Final[dict[str, Callable[..., None]]] = {}
"""The function that handles each event, by name."""

_read_into: Final = posix.readv
_write: Final = posix.write
_buffer: Final = memoryview(bytearray(1 << 16))
_length: Final = _buffer[:4]


def has_real_time(status: os.stat_result) -> bool:
    """Return whether a file was last modified without an effect, for example by C code.

    A reported change sets the modification time to the simulated time. Any other change sets it to
    the real time, which the status change time always has.
    """
    return 0 <= status.st_ctime - status.st_mtime < 3600


def reply(deadline_ns: int | None, *, is_held: bool = False) -> None:
    """Send the pending effects, which ends this process's turn."""
    data = marshal.dumps((effects, deadline_ns, is_held), MARSHAL_VERSION)
    effects.clear()
    data = len(data).to_bytes(4, "little") + data
    try:
        while data:
            data = data[_write(CHANNEL_FD, data) :]
    except OSError:
        _exit_without_simulator()


def receive() -> Message:
    """Wait for the next step.

    Data is read into a fixed buffer, so that the way in which it arrives does not affect the heap.
    """
    buffer = _buffer
    filled = _fill(buffer, 0, 4)
    end = 4 + int.from_bytes(_length, "little")
    if end > len(buffer):
        buffer = memoryview(bytearray(end))
        buffer[:filled] = _buffer[:filled]
    if filled < end:
        _fill(buffer, filled, end)
    step: Message = marshal.loads(buffer[4:end])  # noqa: S302 - the simulator is trusted
    return step


def _fill(buffer: memoryview, filled: int, needed: int) -> int:
    while filled < needed:
        try:
            size = _read_into(CHANNEL_FD, (buffer[filled:],))
        except OSError:
            size = 0
        if not size:
            _exit_without_simulator()
        filled += size
    return filled


def _exit_without_simulator() -> NoReturn:
    _exit(1)


_exit: Final = posix._exit
