"""A process that a reader has numbered, and that messages call by its client's name in the file."""

from __future__ import annotations

from enum import IntEnum
from typing import Any


class NamedProcess(IntEnum):
    """A process number that is formatted as a name, so that no checker needs to look the name up.

    It compares, hashes and serializes as the number. The class has no members. It is an enumeration
    only because msgspec encodes no other subclass of ``int``.

    >>> process = named_process(2, "alice")
    >>> f"process {process}", process == 2, int(process)
    ('process alice', True, 2)

    Attributes:
        first: the number of the client's first process.
    """

    first: int

    def __str__(self) -> str:
        return self._name_

    def __format__(self, format_spec: str) -> str:
        return format(self._name_, format_spec)

    def __repr__(self) -> str:
        return repr(self._value_)

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return named_process, (self._value_, self._name_, self.first)


def named_process(number: int, name: str, first: int | None = None) -> int:
    """Return the process with this number. ``first`` is given for a client's later processes."""
    if name == str(number):
        return number
    process = int.__new__(NamedProcess, number)
    process._value_, process._name_ = number, name
    process.first = number if first is None else first
    return process


def name_of(process: int) -> str:
    """Return the name of a process, or "" if it is known by its number."""
    return str(process) if isinstance(process, NamedProcess) else ""


def client_of(process: int) -> int:
    """Return a process that is equal for all the processes into which a reader split one client."""
    if isinstance(process, NamedProcess) and process.first != process:
        return named_process(process.first, str(process))
    return process
