"""Finds the line of a project's code that waits for a call. This runs in the process of the tests.

The proxy holds each request while the sweep queries a thread of each such process. The caller is then
still waiting, even inside a native driver, so its stack shows the line.
"""

from __future__ import annotations

import _thread
import ast
import asyncio
import contextlib
import dis
import functools
import gc
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from multiprocessing.connection import Client
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

from splitbrain.sweeps.suite.messages import (
    FAULT,
    REACTION,
    Caller,
    Likelihood,
    Site,
    verb_of,
)
from splitbrain.sweeps.suite.project import Origin, Project
from splitbrain.sweeps.suite.reactions import Reactions

_PREFIX_LENGTH: Final = 200
_AWAITABLES: Final = (
    ("cr_frame", "cr_await"),
    ("gi_frame", "gi_yieldfrom"),
    ("ag_frame", "ag_await"),
)
"""For each kind, the attributes with its frame and with what it waits for."""
_WRAPPERS: Final = (
    "async_generator_asend",
    "async_generator_athrow",
    "anext_awaitable",
    "coroutine_wrapper",
)
"""These types have no attribute with the generator or coroutine that they run."""
_DELEGATING: Final = (
    *("asyncio.tasks", "asyncio.taskgroups", "asyncio.threads", "concurrent.futures"),
    *("anyio._backends", "asgiref.sync"),
)
"""Code in these modules waits for other tasks or threads, unless it sleeps."""

Stack = Sequence[FrameType]
"""Its innermost frame comes first."""


def answer_queries(address: str, project: Project, reactions: Reactions) -> None:
    """Report the likeliest caller on request, in this process and in each one that it forks."""

    def start() -> None:
        # Unlike a ``threading.Thread``, this one is invisible to the tests.
        connection = Client(address)
        _thread.start_new_thread(serve, (connection,))

    def serve(connection: Any) -> None:
        finder = _CallerFinder(project)
        with contextlib.suppress(EOFError, OSError):
            while True:
                number, query = connection.recv()
                if query == FAULT:
                    reactions.begin(has_fault=True)
                is_verb = query not in (FAULT, REACTION)
                connection.send((number, finder.find(query) if is_verb else reactions.so_far()))

    start()
    os.register_at_fork(after_in_child=start)


class _CallerFinder:
    """Ranks the stacks of all threads and tasks by ``Likelihood``."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._positions: set[object] = set()

    def find(self, verb: str) -> Caller | None:
        earlier, self._positions = self._positions, set()
        stacks = list(_stacks())
        delegates = [stack for stack, _ in stacks if self._is_delegate(stack, verb)]
        callers = []
        for stack, is_task in stacks:
            position = tuple((id(frame), frame.f_lasti) for frame in stack)
            self._positions.add(position)
            depth = self._depth_of_site(stack)
            if depth is None:
                continue
            drivers = self._drivers(stack[:depth])
            awaits_delegate = bool(delegates) and self._awaits_future(
                stack[:depth], is_task=is_task
            )
            may_be_in_native_driver = not is_task and self._may_be_in_native_driver(stack[0])
            awaits_child = any(_module_of(frame) == "subprocess" for frame in stack[:depth])
            is_waiting = awaits_delegate or awaits_child or may_be_in_native_driver
            likelihood = Likelihood(
                may_wait=bool(drivers) or is_waiting,
                has_verb=any(_has_verb(frame, verb) for frame in drivers),
                awaits_delegate=awaits_delegate,
                is_in_driver=bool(drivers),
                is_in_process=not awaits_child,
                has_moved=position not in earlier,
            )
            callers.append(self._caller(stack[depth:], likelihood))
        likeliest = max(callers, key=lambda each: each.likelihood, default=None)
        if likeliest and likeliest.likelihood.may_wait:
            return likeliest
        if all(each.role == "test" for each in callers):
            return self._library_among(delegates) or likeliest
        return likeliest

    def _library_among(self, delegates: Sequence[Stack]) -> Caller | None:
        """Return a library that makes a call for itself, such as a web server's middleware."""
        for stack in delegates:
            outermost_driver = self._drivers(stack)[-1]
            outer = stack[stack.index(outermost_driver) + 1 :]
            outer = [frame for frame in outer if _module_of(frame) != "contextlib"]
            if outer and self._origin(outer[0]) == "library":
                likelihood = Likelihood(may_wait=True, has_verb=True, is_in_driver=True)
                return Caller(self._project.site(outer[0]), "library", likelihood)
        return None

    def _origin(self, frame: FrameType) -> Origin:
        return self._project.origin(frame.f_code.co_filename)

    def _depth_of_site(self, stack: Stack) -> int | None:
        origins = enumerate(map(self._origin, stack))
        return next((depth for depth, origin in origins if origin in ("project", "test")), None)

    def _drivers(self, stack: Stack) -> Stack:
        return [
            frame
            for frame in stack
            if self._project.is_driver(_module_of(frame), frame.f_code.co_filename)
        ]

    def _may_be_in_native_driver(self, innermost: FrameType) -> bool:
        if self._origin(innermost) == "python":
            return False
        return "sleep(" not in self._project.site(innermost).source

    def _is_delegate(self, stack: Stack, verb: str) -> bool:
        """Whether a task or thread only runs the driver's call, as in ``gather(client.get(key))``."""
        if self._depth_of_site(stack) is not None:
            return False
        return any(_has_verb(frame, verb) for frame in self._drivers(stack))

    def _awaits_future(self, inner_frames: Stack, *, is_task: bool) -> bool:
        if not inner_frames:
            return is_task
        if any(frame.f_code.co_name == "sleep" for frame in inner_frames):
            return False
        ends = inner_frames[0], inner_frames[-1]
        return any(_module_of(frame).startswith(_DELEGATING) for frame in ends)

    def _caller(self, stack: Stack, likelihood: Likelihood) -> Caller:
        """The stack begins with the call site."""
        innermost, *outer = stack
        site = self._project.site(innermost)
        if self._origin(innermost) == "test":
            return Caller(site, "test" if likelihood.is_in_process else "child", likelihood)
        is_asserted = any(_is_asserting(each) for each in outer if self._origin(each) == "test")
        own_frames = [each for each in outer if self._origin(each) == "project"]
        return Caller(
            site,
            "assertion" if is_asserted else "project",
            likelihood,
            route=self._lines_of(own_frames),
            handlers=self._lines_of(self._guarded(outer)),
            is_traced=likelihood.is_in_process and innermost.f_trace is not None,
        )

    def _guarded(self, frames: Stack) -> Iterator[FrameType]:
        """Yield the project's frames that could catch an error, themselves or in a decorator."""
        decorated = None
        for frame in frames:
            if self._origin(frame) == "project":
                decorated = frame
                if _has_handler(frame.f_code, frame.f_lasti):
                    yield frame
            elif decorated is not None and self._project.is_decorator(frame):
                yield decorated

    def _lines_of(self, frames: Iterable[FrameType]) -> tuple[Site, ...]:
        """Each line occurs once, so that the depth of a recursion makes no difference."""
        return tuple(dict.fromkeys(map(self._project.site, frames)))


@functools.cache
def _has_handler(code: CodeType, offset: int) -> bool:
    """Whether an instruction is inside a ``try`` or ``with`` statement."""
    entries = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    # Since Python 3.12, each generator also has a handler for StopIteration.
    return any(
        entry.start <= offset < entry.end
        and dis.opname[code.co_code[entry.target]] != "CALL_INTRINSIC_1"
        for entry in entries
    )


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def _has_verb(frame: FrameType, verb: str) -> bool:
    """Whether a request's first word is the function's name, or begins a variable such as a query."""
    if frame.f_code.co_name.upper() == verb:
        return True
    for variable in list(frame.f_locals.values()):
        value = variable[0] if type(variable) is tuple and variable else variable
        if type(value) is bytes:
            value = value[:_PREFIX_LENGTH].decode("latin-1")
        if type(value) is str and verb_of(value[:_PREFIX_LENGTH]) == verb:
            return True
    return False


def _stacks() -> Iterator[tuple[Stack, bool]]:
    """Yield the stack of each other thread, and with True that of each task of its event loop."""
    for thread, innermost in sys._current_frames().items():
        if thread == _thread.get_ident():
            continue
        stack = []
        frame: FrameType | None = innermost
        while frame is not None:
            stack.append(frame)
            frame = frame.f_back
        yield from ((part, False) for part in _divided(stack))
        if loop := next(filter(None, map(_loop_of, stack)), None):
            for task in asyncio.all_tasks(loop):
                yield _awaiting_frames(task), True


def _divided(stack: Stack) -> list[Stack]:
    """A thread that waits in Django's ``async_to_sync`` also runs the queries of its tasks."""
    for depth, frame in enumerate(stack):
        if _module_of(frame) == "asgiref.current_thread_executor" and depth:
            return [stack[:depth], stack[depth:]]
    return [stack]


def _loop_of(frame: FrameType) -> Any:
    """Return the event loop that a frame runs. A native loop, such as uvloop's, has no own frame."""
    if frame.f_code is asyncio.BaseEventLoop.run_forever.__code__:
        return frame.f_locals["self"]
    if frame.f_code is asyncio.Runner.run.__code__:
        return frame.f_locals["self"].get_loop()
    return None


def _awaiting_frames(task: asyncio.Task[Any]) -> Stack:
    frames: list[FrameType] = []
    awaited: Any = task.get_coro()
    if getattr(awaited, "cr_running", False):  # its frames are in the thread's stack
        return frames
    while awaited is not None:
        if type(awaited).__name__ in _WRAPPERS:
            awaited = next(iter(gc.get_referents(awaited)), None)
        elif names := next((each for each in _AWAITABLES if hasattr(awaited, each[0])), None):
            frame, awaited = (getattr(awaited, name) for name in names)
            if frame is not None:
                frames.insert(0, frame)
        else:
            break
    return frames


def _is_asserting(frame: FrameType) -> bool:
    return frame.f_lineno in _assertion_lines(frame.f_code.co_filename)


@functools.cache
def _assertion_lines(file: str) -> set[int]:
    """Return the lines of each ``assert``, and of each call such as ``self.assertEqual(...)``."""
    try:
        tree = ast.parse(Path(file).read_bytes())
    except (OSError, SyntaxError):  # the code was generated
        return set()
    lines = set[int]()
    for node in ast.walk(tree):
        if isinstance(node, ast.Assert | ast.Expr) and _is_assertion(node):
            lines.update(range(node.lineno, (node.end_lineno or node.lineno) + 1))
    return lines


def _is_assertion(statement: ast.Assert | ast.Expr) -> bool:
    if isinstance(statement, ast.Assert):
        return True
    function = getattr(statement.value, "func", None)
    name: str = getattr(function, "attr", "") or getattr(function, "id", "")
    return name.startswith("assert")
