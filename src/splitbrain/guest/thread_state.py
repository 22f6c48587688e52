"""Gives each simulated thread its own copy of the state that CPython keeps for a real thread.

All greenlets share the one real thread, and ``greenlet`` does not switch this part of its state.
"""

from __future__ import annotations

import builtins
import gc
import sys
from collections.abc import Callable
from typing import Any

from splitbrain.guest import scheduler

Swap = Callable[[Any], Any]
"""Installs a thread's saved value, or None for a new thread, and returns the previous value."""


def _swap_generator_hooks(hooks: tuple[Any, Any] | None) -> tuple[Any, Any]:
    previous = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(*hooks or (None, None))
    return previous


def _swapping_loop() -> Swap:
    from asyncio import _get_running_loop, _set_running_loop

    def swap(loop: Any) -> Any:
        previous = _get_running_loop()
        if previous is not loop:
            _set_running_loop(loop)
        return previous

    return swap


def _swapping_loop_and_task() -> Swap:
    """Since Python 3.14, the current task belongs to the thread instead of the loop."""
    swap_loop = _swapping_loop()
    asyncio = sys.modules["_asyncio"]
    running_loop, swap_task = asyncio._get_running_loop, asyncio._swap_current_task

    def swap(saved: tuple[Any, Any] | None) -> tuple[Any, Any]:
        loop, task = saved or (None, None)
        previous_loop = running_loop()
        previous_task = None if previous_loop is None else swap_task(previous_loop, None)
        swap_loop(loop)
        if task is not None:
            swap_task(loop, task)
        return previous_loop, previous_task

    return swap


def _unfinished_lazy_imports() -> set[object]:
    """Return the set in which CPython records the lazy imports that it is resolving.

    The set has no name. It is the only one that contains a lazy import's placeholder meanwhile.
    """

    def find(*_: object) -> set[object]:
        (found,) = (owner for owner in gc.get_referrers(names["probe"]) if type(owner) is set)
        return found

    names: dict[str, Any] = {"__builtins__": vars(builtins) | {"__import__": find}}
    exec("lazy import probe\nresult = probe", names)  # noqa: S102
    result: set[object] = names["result"]
    return result


def _swapping_lazy_imports() -> Swap:
    """Without this, a thread that uses a name while another one imports it finds a false cycle."""
    unfinished = _unfinished_lazy_imports()

    def swap(saved: tuple[object, ...] | None) -> tuple[object, ...]:
        previous = tuple(unfinished)
        unfinished.clear()
        unfinished.update(saved or ())
        return previous

    return swap


def install() -> None:
    """Register the state with the scheduler. The other replacements must be installed."""
    swaps = scheduler.state.swaps
    swaps.append(_swapping_loop_and_task() if sys.version_info >= (3, 14) else _swapping_loop())
    swaps.append(_swap_generator_hooks)
    if sys.version_info >= (3, 15):
        swaps.append(_swapping_lazy_imports())
