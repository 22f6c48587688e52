"""Generators: immutable values that produce the operations of a test.

See docs/reference/generators.md for the full reference.

>>> from splitbrain import generators as gen
>>> [op.f for op in gen.invocations(gen.limit(2, gen.repeat({"f": "read"})))]
['read', 'read']
"""

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator
from splitbrain.env.random import Random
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

__all__ = [
    "PENDING",
    "Context",
    "Emit",
    "Generator",
    "Promise",
    "Random",
    "any_of",
    "cache",
    "clients",
    "concat",
    "concurrency_limit",
    "concurrent_keys",
    "cycle",
    "cycle_times",
    "delay",
    "each_process",
    "each_thread",
    "f_map",
    "filter",
    "flip_flop",
    "imperfect",
    "instant",
    "invocations",
    "lazily",
    "lift",
    "limit",
    "log",
    "map",
    "mix",
    "nemesis",
    "on_threads",
    "on_update",
    "once",
    "perfect",
    "perfect_info",
    "phases",
    "process_limit",
    "repeat",
    "reserve",
    "sequential_keys",
    "shortest_any",
    "simulate",
    "sleep",
    "stagger",
    "synchronize",
    "then",
    "time_limit",
    "trace",
    "until_ok",
]
