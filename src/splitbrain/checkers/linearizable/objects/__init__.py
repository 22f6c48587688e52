"""Objects that programs share: queues, a stack, a set, locks, a counter, several registers.

Each is a :class:`.SequentialObject` with actions ``(f, value, result)``.  The result is ANY if the
outcome is unknown, or says nothing:

=========  =========================  ============================================================
family     action                     result
=========  =========================  ============================================================
``queue``  ``("enqueue", v, ANY)``
..         ``("dequeue", None, r)``   the element; None if the queue was empty; ANY
``stack``  ``("push", v, ANY)``
..         ``("pop", None, r)``       as of a dequeue
``set``    ``("add", v, r)``          whether it was new: Frozen.TRUE, Frozen.FALSE or ANY
..         ``("remove", v, r)``       whether it was there, likewise
..         ``("contains", v, r)``     likewise
..         ``("read", None, r)``      all elements, a frozenset
``lock``   ``("acquire", o, ANY)``    ``o`` is the owner (ANY if unknown); None for a mutex
..         ``("release", o, ANY)``
=========  =========================  ============================================================

Only these models have a family, which tells fast algorithms that they may decide: ``fifo-queue``,
``stack``, ``sequential-set``, ``mutex``, ``lock``, and ``unordered-queue``, whose family is its name
and whose actions are those of a queue.  Their first state, ``model.init()``, is empty unless the user
gave another one: ``()``, and ``frozenset()`` for a set.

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
"""By name; made without arguments, or with another first state: ``FifoQueue(initial=[1, 2])``."""
