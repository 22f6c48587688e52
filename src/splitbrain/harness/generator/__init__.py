"""Generators: immutable values that produce the operations of a test.

    reads = lambda: {"f": "read"}
    writes = ({"f": "write", "value": n} for n in itertools.count())
    clients(time_limit(60, stagger(1 / 100, mix(reads, writes))))

Plain values are converted to generators automatically. None is exhausted, a mapping is a single
operation, a callable that takes () or (test, ctx) is called repeatedly, and an iterable yields its
elements in order. All randomness comes from ``ctx.random``. ``simulate`` and ``invocations`` run a
generator without a cluster:

    >>> ops = invocations(limit(4, mix(repeat({"f": "read"}), repeat({"f": "write"}))), seed=1)
    >>> len(ops)
    4

- threads: on_threads, clients, nemesis, each_thread, each_process, reserve
- choice: any_of, shortest_any, mix, flip_flop
- limits: limit, once, repeat, cycle, time_limit, process_limit, concurrency_limit, until_ok
- timing: stagger, delay, sleep, cycle_times, cache
- order: concat, synchronize, phases, then
- deferred generators: Promise, lazily
- transformation: map, f_map, filter, on_update, trace, log
- keys: concurrent_keys, sequential_keys
"""

from __future__ import annotations

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator
from splitbrain.harness.generator.choice import any_of, flip_flop, mix, shortest_any
from splitbrain.harness.generator.keys import concurrent_keys, sequential_keys
from splitbrain.harness.generator.lift import Promise, concat, lazily, lift
from splitbrain.harness.generator.limits import (
    concurrency_limit,
    cycle,
    limit,
    once,
    process_limit,
    repeat,
    time_limit,
    until_ok,
)
from splitbrain.harness.generator.pace import (
    cache,
    cycle_times,
    delay,
    log,
    phases,
    sleep,
    stagger,
    synchronize,
    then,
)
from splitbrain.harness.generator.simulate import (
    imperfect,
    instant,
    invocations,
    perfect,
    perfect_info,
    simulate,
)
from splitbrain.harness.generator.threads import (
    clients,
    each_process,
    each_thread,
    nemesis,
    on_threads,
    reserve,
)
from splitbrain.harness.generator.transform import f_map, filter, map, on_update, trace  # noqa: A004
