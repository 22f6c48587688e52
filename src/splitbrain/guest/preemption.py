"""Finds the points at which CPython can switch threads, and passes them to ``stalls``.

CPython 3.11 to 3.15 can switch on entry to a Python function, after a call of a C function, at the
backward jump of a loop, and inside a system call. It cannot switch when a Python function returns,
so ``self.count += 1`` is atomic.

A profile function observes the calls in all code, including libraries. It does not see loops or
calls of C types, so the user's modules are compiled with a call of ``MARKER`` at those points.
"""

from __future__ import annotations

import fcntl
import io
import os
import sys
import time
from collections.abc import Iterator
from itertools import islice
from opcode import opmap
from types import CodeType, FrameType
from typing import Any, Final

from splitbrain.guest import coverage, scheduler, sockets, stalls, threads
from splitbrain.guest.patching import Builtin
from splitbrain.guest.scheduler import state
from splitbrain.guest.stalls import StallSite

_GUEST: Final = f"{os.path.dirname(__file__)}/"
_STANDARD_LIBRARY: Final = f"{os.path.dirname(os.__file__)}/", "<frozen "
_CALLS: Final = frozenset(code for name, code in opmap.items() if "CALL" in name)
_RESUME: Final = opmap["RESUME"]
_RESUMES_ATOMICALLY: Final = 0b110 if sys.version_info >= (3, 15) else 0b10
"""The bits of RESUME's argument that rule out a switch.

They stand for ``await`` and ``yield from``, and since Python 3.15 for the creation of a generator
expression.
"""
_C_LOOPS: Final = frozenset({"iter", "map", "next", "starmap"})
"""These can call a replaced function several times within one atomic call."""
_NEAR_FRAMES: Final = 8
_WRAPPER_FRAMES: Final = 4
_REAL_CALLS: Final = frozenset({"flush", "fstat", "lseek", "lstat", "pread", "read", "seek"})
"""The calls of ``os`` and of files that the simulation passes straight to the kernel."""


class _Function:
    """What is known about a code object.

    Attributes:
        label: its file, from the top-level package.
        is_atomic: whether no thread may be stalled while this function is on its stack.
        sites: its sites, by the offset of the instruction.
    """

    __slots__ = ("code", "is_atomic", "is_guest", "is_user", "label", "origin", "sites")

    def __init__(self, frame: FrameType) -> None:
        code = frame.f_code
        module = str(frame.f_globals.get("__name__", ""))
        path = code.co_filename
        self.code = code
        self.sites: dict[int, StallSite] = {}
        self.label = coverage.file_label(path, "" if module == "__main__" else module)
        self.is_guest = path.startswith(_GUEST)
        self.is_user = not self.is_guest and coverage.is_user_file(path, module)
        is_standard = path.startswith(_STANDARD_LIBRARY) and "/site-packages/" not in path
        if self.is_user:
            self.origin = "user"
        elif is_standard:
            self.origin = "standard"
        else:
            self.origin = "library"
        owner = frame.f_globals.get(code.co_qualname.partition(".")[0])
        # C code holds a lock of the one real thread during imports, and around a raw file's methods.
        self.is_atomic = path.startswith("<frozen importlib") or (
            type(owner) is type(io.RawIOBase) and io.RawIOBase in getattr(owner, "__mro__", ())
        )

    def add_site(self, frame: FrameType, callee: CodeType) -> StallSite:
        is_file_call = (
            bool(_replacements.get(id(callee))) and callee.co_filename != sockets.__file__
        )
        line = frame.f_lineno or self.code.co_firstlineno
        site = stalls.site_at(self.label, self.code, line, self.origin, is_file_call)
        self.sites[frame.f_lasti] = site
        return site


_functions: Final[dict[int, _Function]] = {}
_replacements: Final[dict[int, bool]] = {}
"""The code that replaces C functions, by its ID, and whether each function is a system call."""


def _function_of(frame: FrameType) -> _Function:
    function = _functions.get(id(frame.f_code))
    if function is None:
        function = _functions[id(frame.f_code)] = _Function(frame)
    return function


def _on_event(frame: Any, event: str, callee: Any) -> None:
    """Count a visit of a site. This runs several times for each call, so it returns early."""
    if event == "return":
        if id(frame.f_code) not in _replacements:
            return
    elif event == "c_call" and not (callee.__name__ in _REAL_CALLS and _enters_kernel(callee)):
        return
    function = _functions.get(id(frame.f_code)) or _function_of(frame)
    top = frame
    if function.is_guest:
        # A replacement stands for a C function, so the site is in its caller. It is visited on
        # return, and also on entry if the function is a system call.
        if event != "return" and not (event == "call" and _replacements.get(id(frame.f_code))):
            return
        frame = frame.f_back
        if frame is None or _function_of(frame).is_guest:
            return
        frame = _outside_standard_library(frame)
        function = _function_of(frame)
    elif event == "call":
        back = frame.f_back or frame
        caller = _functions.get(id(back.f_code)) or _function_of(back)
        if caller.is_user:
            frame, function = back, caller
    elif event == "c_exception":
        return
    site = function.sites.get(frame.f_lasti) or function.add_site(frame, top.f_code)
    if stalls.stalled and site.is_described:
        stalls.note_visit(site)
    site.countdown -= 1
    if site.countdown <= 0:
        _on_due(site, top, event)


def _outside_standard_library(frame: FrameType) -> FrameType:
    """Return the caller of a wrapper such as ``Path.write_text``, so that each use is a site."""
    caller = frame
    for _ in range(_WRAPPER_FRAMES):
        function = _function_of(caller)
        if function.is_guest or caller.f_back is None:
            break
        if function.origin != "standard":
            return caller
        caller = caller.f_back
    return frame


def _enters_kernel(callee: Any) -> bool:
    if callee.__name__ == "flush":
        return isinstance(callee.__self__, io.BufferedWriter | io.BufferedRandom)
    return callee.__module__ == "posix" or isinstance(callee.__self__, io.FileIO)


def _on_due(site: StallSite, frame: Any, event: str) -> None:
    is_near = any(function.is_user for function in islice(_stack(frame), _NEAR_FRAMES))
    duration_ns = stalls.draw_duration_ns(site, is_near)
    if duration_ns and _can_switch(frame, event):
        sys.call_tracing(_stall, (site, duration_ns))


def _can_switch(frame: Any, event: str) -> bool:
    if state.thread is None or not state.can_switch or state.unpreemptible:
        return False
    if _function_of(frame).is_guest:
        is_system_call = _replacements[id(frame.f_code)]
        frame = frame.f_back
        if not is_system_call and not _C_LOOPS.isdisjoint(frame.f_code.co_names):
            return False
        if _instruction(frame)[0] not in _CALLS:  # such as the start of a with block
            return False
    elif event == "call":
        operation, argument = _instruction(frame)
        if operation != _RESUME or argument & _RESUMES_ATOMICALLY:
            return False
    stack = list(_stack(frame))
    while stack and stack[-1].is_guest:  # these functions started the thread
        stack.pop()
    if _copies_locals(frame.f_code):
        return False
    return not any(function.is_guest or function.is_atomic for function in stack)


def _stall(site: StallSite, duration_ns: int) -> None:
    if sys.version_info < (3, 12):
        sys.setprofile(_on_event)  # the other threads inherit that it is suspended
    stalls.stall(site, duration_ns)


def _instruction(frame: FrameType) -> bytes:
    code = frame.f_code.co_code
    offset = frame.f_lasti
    while offset > 0 and not code[offset]:  # an inline cache
        offset -= 2
    return code[offset : offset + 2]


def _copies_locals(code: CodeType) -> bool:
    """Whether CPython would restore old values of shared variables after the profile function."""
    return bool(code.co_freevars or code.co_cellvars) and any(
        name in code.co_names for name in ("locals", "vars", "eval", "exec", "dir")
    )


def _stack(frame: FrameType | None) -> Iterator[_Function]:
    while frame is not None:
        yield _function_of(frame)
        frame = frame.f_back


def _find_replacements() -> None:
    for module in (time, os, io, fcntl):
        for name, value in vars(module).items():
            if isinstance(value, Builtin) and hasattr(value.__func__, "__code__"):
                is_system_call = module is not time and not name.startswith("get")
                _replacements[id(value.__func__.__code__)] = is_system_call
    for owner in (sockets.Socket, threads.Lock, threads.RLock, threads.SimpleQueue):
        for name, value in vars(owner).items():
            if hasattr(value, "__code__") and (name[0] != "_" or name == "__exit__"):
                is_system_call = name.startswith(("send", "recv", "connect", "shutdown"))
                _replacements[id(value.__code__)] = is_system_call


def start(seed: int, selection: tuple[str, ...]) -> None:
    """Begin to stall threads, once there are two. ``selection`` is the option ``sim-stalls``."""

    def observe() -> None:
        if len(scheduler.threads) > 1 and not _replacements:
            _find_replacements()
            sys.setprofile(_on_event)

    if stalls.NONE not in selection:
        stalls.start(seed, selection)
        if selection != (stalls.EVENT_LOOP,):
            state.on_spawn = observe
