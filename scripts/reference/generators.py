"""The generator reference, generated from the docstrings of the combinators."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from typing import Any

from scripts.reference.markdown import code_list, docstring, signature, table
from splitbrain import Stream, generators

INTRODUCTION = """
A generator decides which operation is performed next, by which client, and when. You normally build
one from the combinators on this page, which correspond to [those of Jepsen](#jepsen-equivalents).

A generator is an immutable value with two methods. `op(test, ctx)` returns the next operation together
with the next generator. It returns `PENDING` if no operation is ready, and `None` if the generator is
exhausted. `update(test, ctx, event)` receives each event of the test, and returns the next generator.

`invocations(gen)` and `simulate(gen)` run a generator with simulated clients, so you can try it at a
Python prompt. `help` prints the details and examples of a combinator, as in `help(reserve)`.

```pycon
>>> from splitbrain.generators import clients, invocations, repeat, reserve
>>> gen = reserve(1, repeat({"f": "w"}, times=5), repeat({"f": "r"}, times=5))
>>> ops = invocations(clients(gen), concurrency=3)
>>> sorted({(op.f, op.process) for op in ops})
[('r', 1), ('r', 2), ('w', 0)]
```

splitbrain validates every operation that a generator returns. If an operation is malformed or the
generator raises an exception, the run stops with exit code 4.

## Plain values

These values can be used wherever a generator is expected:

| Value | Behavior |
|---|---|
| `None` | Generates nothing. |
| A mapping such as `{"f": "write", "value": 1}` | Generates that operation once. |
| A function of `()` or `(test, ctx)` | Generates from each of its results, until it returns `None`. |
| A list or another iterable | Uses each element as a generator, in order. |
"""
GROUPS = {
    "Assigning threads": "on_threads clients nemesis each_thread each_process reserve",
    "Choosing between generators": "any_of shortest_any mix flip_flop",
    "Limits and repetition": (
        "limit once repeat cycle time_limit process_limit concurrency_limit until_ok"
    ),
    "Timing": "stagger delay sleep cycle_times cache",
    "Sequencing": "concat synchronize phases then",
    "Deferred generators": "Promise lazily",
    "Transforming and observing": "map f_map filter on_update trace log",
    "Independent keys": "concurrent_keys sequential_keys",
    "Testing generators": "lift simulate invocations instant perfect perfect_info imperfect",
}
TYPES = ("Context", "Emit", "Generator", "PENDING", "Random")
JEPSEN = {
    "trace": "trace",
    "map, f-map, filter, on-update": "map, f_map, filter, on_update",
    "on-threads, clients, nemesis": "on_threads, clients, nemesis",
    "any, shortest-any": "any_of, shortest_any",
    "each-thread, each-process": "each_thread, each_process",
    "reserve, mix": "reserve, mix",
    "limit, once, repeat, cycle": "limit, once, repeat, cycle",
    "process-limit, concurrency-limit": "process_limit, concurrency_limit",
    "time-limit, until-ok": "time_limit, until_ok",
    "stagger, delay, sleep, log": "stagger, delay, sleep, log",
    "synchronize, phases, then, concat": "synchronize, phases, then, concat",
    "flip-flop, cycle-times, cache": "flip_flop, cycle_times, cache",
    "a promise, a delay": "Promise, lazily",
    "independent/sequential-generator": "sequential_keys",
    "independent/concurrent-generator": "concurrent_keys",
    "quick, perfect, perfect-info, imperfect, simulate": (
        "instant, perfect, perfect_info, imperfect, simulate"
    ),
}


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    if missing := set(generators.__all__).difference(TYPES, *map(str.split, GROUPS.values())):
        raise ValueError(f"add these public names to GROUPS: {', '.join(sorted(missing))}")
    yield from ("# Generators", INTRODUCTION)
    for heading, names in GROUPS.items():
        yield f"## {heading}"
        yield _summaries({name: getattr(generators, name) for name in names.split()})
    yield "## Random choices"
    yield (
        "Use `ctx.random` for all random choices, so that the seed determines them. It has the "
        "methods of `random.Random`, and also these:"
    )
    yield _summaries(
        {name: method for name, method in vars(Stream).items() if inspect.isfunction(method)}
    )
    yield "## Jepsen equivalents"
    rows = [(jepsen, code_list(ours.split(", "))) for jepsen, ours in JEPSEN.items()]
    yield table(("Jepsen", "splitbrain"), rows)


def _summaries(functions: Mapping[str, Any]) -> str:
    rows = [
        (f"`{signature(name, function)}`", next(docstring(function.__doc__)))
        for name, function in functions.items()
    ]
    return table(("Function", "Description"), rows)
