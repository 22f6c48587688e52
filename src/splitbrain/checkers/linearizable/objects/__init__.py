"""Models of shared objects: queues, a stack, a set, locks, a counter and multiple registers.

Each is a :class:`.SequentialObject` with actions ``(f, value, result)``.  The result is ANY if the
outcome is unknown or the response carries no information:

=========  =========================  ============================================================
family     action                     result
=========  =========================  ============================================================
``queue``  ``("enqueue", v, ANY)``
..         ``("dequeue", None, r)``   the element, None if the queue was empty, or ANY
``stack``  ``("push", v, ANY)``
..         ``("pop", None, r)``       the element, None if the stack was empty, or ANY
``set``    ``("add", v, r)``          whether v was new: Frozen.TRUE, Frozen.FALSE or ANY
..         ``("remove", v, r)``       whether v was present: Frozen.TRUE, Frozen.FALSE or ANY
..         ``("contains", v, r)``     whether v was present: Frozen.TRUE or Frozen.FALSE
..         ``("read", None, r)``      all elements, as a frozenset
``lock``   ``("acquire", o, ANY)``    ``o`` is the owner (ANY if unknown), or None for a mutex
..         ``("release", o, ANY)``
=========  =========================  ============================================================

A model's family selects the fast algorithms that can decide it.  Only ``fifo-queue``, ``stack``,
``sequential-set``, ``mutex`` and ``lock`` have one from this table.  ``multi-register``,
``unordered-queue`` and ``priority-queue`` are families of their own, and the last two have the
actions of a queue.  Unless the user gives an
initial state, these models start empty: ``model.init()`` is ``()``, or ``frozenset()`` for a set.

    >>> queue = OBJECTS["fifo-queue"]()
    >>> state = queue.step(queue.init(), ("enqueue", 3, ANY))
    >>> state, queue.step(state, ("dequeue", None, 3)), queue.step(state, ("dequeue", None, 4))
    ((3,), (), None)
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from splitbrain.checkers.linearizable.objects.counter import Counter
from splitbrain.checkers.linearizable.objects.locks import (
    FencedLock,
    Lock,
    Mutex,
    ReentrantLock,
    Semaphore,
)
from splitbrain.checkers.linearizable.objects.multi_register import MultiRegister
from splitbrain.checkers.linearizable.objects.queues import (
    FifoQueue,
    PriorityQueue,
    Stack,
    UnorderedQueue,
)
from splitbrain.checkers.linearizable.objects.sequential_set import SequentialSet
from splitbrain.checkers.linearizable.sequential_object import ANY as ANY
from splitbrain.checkers.linearizable.sequential_object import SequentialObject

OBJECTS: Final[Mapping[str, type[SequentialObject]]] = {
    model.name: model
    for model in (
        Counter,
        FencedLock,
        FifoQueue,
        Lock,
        MultiRegister,
        Mutex,
        PriorityQueue,
        ReentrantLock,
        Semaphore,
        SequentialSet,
        Stack,
        UnorderedQueue,
    )
}
"""The model classes by name.  Most accept an initial state, as in ``FifoQueue(initial=[1, 2])``."""
