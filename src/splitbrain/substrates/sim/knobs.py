"""The simulator's options.

*Knobs* are timing settings that make rare interleavings more likely. A knob that is not set by an
option is chosen from the run's seed. It usually gets the default value in ``Knobs``, and
occasionally another.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

import msgspec

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import Shape
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.option_values import milliseconds_by_node
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.env.random import Random

_MILLISECONDS = (0.0, 60_000.0)


class KnobOptions(Options, owner="sim"):
    sim_delay_ms: float | None = option(
        None,
        "Minimum delay of a simulated message, in milliseconds. By default it is derived "
        "from the seed.",
        between=_MILLISECONDS,
    )
    sim_jitter_ms: float | None = option(
        None,
        "Maximum random delay added to each simulated message, in milliseconds. By default "
        "it is derived from the seed.",
        between=_MILLISECONDS,
    )
    sim_fsync_ms: float | None = option(
        None,
        "Minimum duration of a simulated fsync, in milliseconds. Each fsync takes up to "
        "twice this long. By default it is derived from the seed.",
        between=_MILLISECONDS,
    )
    sim_order: Literal["time", "shuffled"] | None = option(
        None,
        "Order of simulated events. With 'time', events run in time order. With 'shuffled', "
        "event times are rounded to 1 ms, and events with the same time run in random order. "
        "Shuffling does not reorder the messages on a link. By default, the mode is derived "
        "from the seed.",
    )


class SimOptions(Options, owner="sim"):
    """Permanent imperfections of links and clocks. Other substrates reject these options."""

    sim_duplicates: float = option(
        0.0,
        "Maximum fraction of the messages between two nodes that are delivered twice. Each "
        "link gets its own random fraction, up to this value.",
        between=(0.0, 1.0),
    )
    sim_reordering: float = option(
        0.0,
        "Maximum fraction of the messages between two nodes that are delivered out of order. "
        "Each link gets its own random fraction, up to this value.",
        between=(0.0, 1.0),
    )
    sim_client_loss: float = option(
        0.0,
        "Maximum loss rate for messages between clients and nodes, as a fraction. Each link "
        "gets a random loss rate up to this value. Each link also delays some messages by up "
        "to 2 seconds, and the same limit applies to the fraction that is delayed.",
        between=(0.0, 0.5),
    )
    clocks_ahead: str = option(
        "",
        "Nodes whose wall clocks start ahead, with the offset in milliseconds, such as n2=300.",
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
"""The values that a hunt chooses from."""


def clocks_ahead_ms(spec: TestSpec) -> Mapping[str, float]:
    """Parse the ``clocks-ahead`` option by node. Raise RequestError if it is malformed."""
    return milliseconds_by_node("clocks-ahead", SimOptions.of(spec).clocks_ahead, spec.nodes)


def permanent_shape(spec: TestSpec, source: str, target: str) -> Shape | None:
    """Return the shape that always applies to a link between nodes, or None.

    Each directed link gets its own random fraction of the option values.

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
"""The maximum lateness of a request. A connection can still deliver one after its client times out."""


def permanent_client_shape(spec: TestSpec, source: str, target: str) -> Shape | None:
    """Return the shape that always applies to a link between clients and a node, or None."""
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


def draw_hunt_options(nodes: Sequence[str], choices: SettingChoices) -> Mapping[str, Scalar]:
    """Choose the options for one run of a hunt. In half the runs, one node's wall clock is ahead."""
    options: dict[str, Scalar] = {
        name: choices.choice(name, values) for name, values in _HUNT_VALUES.items()
    }
    clock_options = tuple(f"{node}={ms}" for node in nodes for ms in _AHEAD_MS)
    clock_option = choices.choice(
        "clocks-ahead", (*("" for _ in clock_options), *clock_options)
    )
    return options | SimOptions.named(clocks_ahead=clock_option) if clock_option else options


class Knobs(msgspec.Struct, frozen=True, kw_only=True):
    """The knob values for one run."""

    delay_ms: float = 0.5
    jitter_ms: float = 1.0
    fsync_ms: float = 0.5
    order: str = "time"

    @classmethod
    def draw(cls, random: Random, options: Mapping[str, Any]) -> Knobs:
        """Use the values in ``options``, and choose the remaining knobs at random.

        Raises:
            RequestError: an option is invalid.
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
