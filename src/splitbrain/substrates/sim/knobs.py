"""Knobs of the simulator: timing settings that make rare interleavings more likely.

The run's seed chooses each, unless an option sets it: usually the default, sometimes another value.

    option          default   meaning
    sim-delay-ms    0.5       least delay of a message
    sim-jitter-ms   1         limit of a further random delay
    sim-fsync-ms    0.5       least duration of a sync, and limit of a further random duration
    sim-order       time      ``shuffled``: events are rounded to 1 ms, and simultaneous ones are
                              shuffled (messages of one link keep their order)
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.contracts.choices import Choices
from splitbrain.contracts.fault import Shape
from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.env.random import Random
from splitbrain.errors import RequestError

KNOBS: Mapping[str, str] = {
    "sim-delay-ms": "least delay of a message in simulation",
    "sim-jitter-ms": "limit of its further random delay",
    "sim-fsync-ms": "least duration of an fsync in simulation",
    "sim-order": "order of simultaneous events: time or shuffled",
}
"""Each option with its description."""

OPTIONS: Mapping[str, Option | str] = {
    "sim-duplicates": Option(
        words="each link between nodes repeats a share of its messages, its own, up to this",
        default=0.0,
        between=(0.0, 1.0),
    ),
    "sim-reordering": Option(
        words="likewise, lets later messages overtake a share of its messages",
        default=0.0,
        between=(0.0, 1.0),
    ),
    "sim-client-loss": Option(
        words="each link between clients and a node loses a share of its messages, its own, up to "
        "this, and delivers as many late",
        default=0.0,
        between=(0.0, 0.5),
    ),
    "clocks-ahead": "sim: nodes whose wall clocks are ahead from the start, by how many ms, such as "
    "n2=300",
}
"""Further options of the simulator; unlike the knobs they keep their default unless they are set."""

_CHOICES: Mapping[str, tuple[Any, ...]] = {
    "sim-delay-ms": (0.5,) * 7 + (0.05, 3.0, 3.0),
    "sim-jitter-ms": (1.0,) * 7 + (0.0, 6.0, 6.0),
    "sim-fsync-ms": (0.5,) * 7 + (0.05, 4.0, 4.0),
    "sim-order": ("time", "time", "time", "shuffled"),
}

_HUNT_VALUES: Mapping[str, tuple[Any, ...]] = {
    "sim-delay-ms": (0.5, 0.5, 0.05, 3.0),
    "sim-jitter-ms": (1.0, 0.0, 6.0),
    "sim-fsync-ms": (0.5, 0.5, 0.05, 4.0),
    "sim-order": ("time", "time", "shuffled"),
    "sim-duplicates": (0.0, 0.0, 0.05, 0.5),
    "sim-reordering": (0.0, 0.0, 0.02, 0.1),
    "sim-client-loss": (0.0, 0.05, 0.1, 0.1),
    "link-jitter-ms": (0, 5, 20),
}
"""The values from which a hunt draws."""


def permanent_shape(spec: TestSpec, source: str, target: str) -> Shape | None:
    """What a link between nodes always does to messages; None: nothing.

    Each directed link has its own random share of the options' values.

    >>> spec = TestSpec(workload="append", options={"sim-duplicates": 0.1}, seed=1)
    >>> permanent_shape(spec, "n1", "n2").duplicate < 0.1
    True
    """
    duplicates, reordering = (
        float(spec.options.get(name, 0.0)) for name in ("sim-duplicates", "sim-reordering")
    )
    if not duplicates and not reordering:
        return None
    random = Random(spec.seed).child("link-nature", source, target)
    return Shape(
        duplicate=duplicates * random.fraction("duplicates"),
        reorder=reordering * random.fraction("reordering"),
    )


_LATE_MS = 2000.0
"""How late a request may arrive at most: a connection may keep it after its client has given up."""


def permanent_client_shape(spec: TestSpec, source: str, target: str) -> Shape | None:
    """What a link between clients and a node always does, to requests and to answers; None: nothing."""
    loss = float(spec.options.get("sim-client-loss", 0.0))
    if not loss:
        return None
    random = Random(spec.seed).child("link-nature", source, target)
    return Shape(
        loss=loss * random.fraction("loss"),
        stale=loss * random.fraction("stale"),
        stale_ms=_LATE_MS * random.fraction("late"),
    )


_AHEAD_MS = (20, 300, 3000)


def drawn_world(nodes: Sequence[str], choices: Choices) -> Mapping[str, Scalar]:
    """The options of one run of a hunt; in every second one a node's wall clock is ahead."""
    options: dict[str, Scalar] = {
        name: choices.choice(name, values) for name, values in _HUNT_VALUES.items()
    }
    clock_options = tuple(f"{node}={ms}" for node in nodes for ms in _AHEAD_MS)
    clock_option = choices.choice(
        "clocks-ahead", (*("" for _ in clock_options), *clock_options)
    )
    return {**options, "clocks-ahead": clock_option} if clock_option else options


class Knobs(msgspec.Struct, frozen=True, kw_only=True):
    """The values of the knobs in one run."""

    delay_ms: float = 0.5
    jitter_ms: float = 1.0
    fsync_ms: float = 0.5
    order: str = "time"

    @classmethod
    def draw(cls, random: Random, options: Mapping[str, Any]) -> Knobs:
        """Take the values of ``options``, and random ones for the others.

        Raises:
            RequestError: an option is malformed.
        """
        values: dict[str, Any] = {}
        for name, choices in _CHOICES.items():
            value = random.stream("knob", name).choice(choices)
            values[name] = _check(name, options[name], value) if name in options else value
        return cls(**{name[4:].replace("-", "_"): value for name, value in values.items()})


def _check(name: str, value: Any, default: Any) -> Any:
    if isinstance(default, str):
        if value in ("time", "shuffled"):
            return value
        raise RequestError(f"option {name}={value!r}: use time or shuffled")
    try:
        value_ms = float(value)
    except (TypeError, ValueError):
        value_ms = -1.0
    if not 0.0 <= value_ms <= 60_000.0:
        raise RequestError(f"option {name}={value!r}: a number of milliseconds, 0 or more")
    return value_ms
