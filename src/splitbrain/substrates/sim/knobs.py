"""The options of the simulator.

*Knobs* are timing settings that make rare interleavings more likely.  Unless an option sets a knob,
the run's seed chooses it: usually the value in ``Knobs``, and sometimes another one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

import msgspec

from splitbrain.contracts.fault import Shape
from splitbrain.contracts.option import Options, milliseconds_by_node, option
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.system import Choices
from splitbrain.env.random import Random

_MILLISECONDS = (0.0, 60_000.0)


class KnobOptions(Options, owner="sim"):
    sim_delay_ms: float | None = option(
        None,
        "Minimum delay of a simulated message, in milliseconds. By default the seed chooses it.",
        between=_MILLISECONDS,
    )
    sim_jitter_ms: float | None = option(
        None,
        "Maximum random delay that is added to a simulated message, in milliseconds. By default "
        "the seed chooses it.",
        between=_MILLISECONDS,
    )
    sim_fsync_ms: float | None = option(
        None,
        "Minimum duration of a simulated fsync, in milliseconds; up to as much is added at random. "
        "By default the seed chooses it.",
        between=_MILLISECONDS,
    )
    sim_order: Literal["time", "shuffled"] | None = option(
        None,
        "Order of simulated events. With shuffled, times are rounded to 1 ms and simultaneous "
        "events are shuffled, except the messages of one link. By default the seed chooses it.",
    )


class SimOptions(Options, owner="sim"):
    """Permanent imperfections of links and clocks, which other substrates reject."""

    sim_duplicates: float = option(
        0.0,
        "Each link between nodes duplicates a random share of its messages, up to this share.",
        between=(0.0, 1.0),
    )
    sim_reordering: float = option(
        0.0,
        "Each link between nodes reorders a random share of its messages, up to this share.",
        between=(0.0, 1.0),
    )
    sim_client_loss: float = option(
        0.0,
        "Each link between clients and a node loses a random share of its messages, up to this "
        "share, and delivers a similar share late.",
        between=(0.0, 0.5),
    )
    clocks_ahead: str = option(
        "", "Nodes whose wall clocks are ahead from the start, in milliseconds, such as n2=300."
    )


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


def clocks_ahead_ms(spec: TestSpec) -> Mapping[str, float]:
    """The option ``clocks-ahead`` by node.  Raises RequestError if it is malformed."""
    return milliseconds_by_node("clocks-ahead", SimOptions.of(spec).clocks_ahead, spec.nodes)


def permanent_shape(spec: TestSpec, source: str, target: str) -> Shape | None:
    """What a link between nodes always does to messages; None: nothing.

    Each directed link has its own random share of the options' values.

    >>> spec = TestSpec(workload="append", options={"sim-duplicates": 0.1}, seed=1)
    >>> permanent_shape(spec, "n1", "n2").duplicate < 0.1
    True
    """
    options = SimOptions.of(spec)
    duplicates, reordering = options.sim_duplicates, options.sim_reordering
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
    loss = SimOptions.of(spec).sim_client_loss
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
    return options | SimOptions.named(clocks_ahead=clock_option) if clock_option else options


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
        drawn = {
            name: random.stream("knob", name).choice(choices)
            for name, choices in _CHOICES.items()
        }
        values = {**drawn, **options}
        for name, declared in KnobOptions.declarations().items():
            declared.check(name, values[name])
        chosen: Any = KnobOptions.of(values)
        return cls(
            delay_ms=chosen.sim_delay_ms,
            jitter_ms=chosen.sim_jitter_ms,
            fsync_ms=chosen.sim_fsync_ms,
            order=chosen.sim_order,
        )
