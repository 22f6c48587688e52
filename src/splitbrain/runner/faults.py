"""Which faults, partition shapes and targets are possible with a test's system and nodes."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import words_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.contracts.testbed import Substrate
from splitbrain.errors import UnknownName, Unsupported
from splitbrain.nemesis.base import LEAST_NODES
from splitbrain.nemesis.bundled import descriptions
from splitbrain.nemesis.faults.partition import FOUR_NODE_SHAPES, ONE_WAY_SHAPES
from splitbrain.nemesis.moments import can_strike, moments, names_of
from splitbrain.nemesis.needs import no_driver
from splitbrain.nemesis.rotation import MomentOptions
from splitbrain.systems.minitikv.faults.cluster_view import PD_NAMES


def refuse_missing(
    spec: TestSpec,
    actions: Collection[str],
    stores: Collection[str],
    files: Collection[str] = (),
) -> None:
    """Refuse (Unsupported) faults and targets that the system under test cannot have.

    Args:
        spec: of the test; its vocabulary is that of its workload.
        actions: the system's ``admin_actions``.
        stores: the nodes that serve clients.
        files: the files with a node's data.
    """
    for name in (*spec.nemesis, *(fault.f.removeprefix("start-") for fault in spec.schedule)):
        if name in descriptions():
            needs = descriptions()[name].needs
            missing = needs.missing(spec, actions, len(stores), files)
            if missing is not None:
                raise Unsupported(f"fault {name!r} {missing}")
    names = {
        target_or_shape
        for name in ("targets", "shapes")
        for target_or_shape in words_of(spec.options.get(name, ""))
    }
    for fault in spec.schedule:
        names |= {*fault.targets, str(fault.parameters.get("shape", ""))}
    for target_or_shape in sorted(names & PD_NAMES):
        if "pd-transfer-leader" not in actions:
            raise Unsupported(
                f"{target_or_shape!r} needs a placement driver, and {spec.system} has none"
            )
        if not spec.driven:
            raise Unsupported(f"{target_or_shape!r} {no_driver(spec)}")


def moment_options(spec: TestSpec, system: System, substrate: Substrate) -> MomentOptions:
    """Which random faults of the test wait for a moment.

    Raises:
        Unsupported: the test requests moments, and there are none.
        UnknownName: the test requests an unknown moment.
    """
    named_moments = words_of(spec.options.get("at", ""))
    requested = list(named_moments)
    for fault in spec.schedule:
        requested += names_of(fault.parameters.get("at", ()))
    known_moments = moments(system.places)
    if not can_strike(system, substrate):
        if requested or spec.options.get("moments"):
            request = f"the moment {requested[0]!r}" if requested else "option moments"
            reason = (
                "only simulated nodes show in time what they do; use --on sim"
                if known_moments
                else f"{spec.system} names no places at which a fault could strike"
            )
            raise Unsupported(f"{request}: {reason}")
        return MomentOptions()
    for name in requested:
        if name not in known_moments:
            raise UnknownName("moment", name, known_moments)
    return MomentOptions(
        share=float(spec.options.get("moments", 0)), moments=named_moments or known_moments
    )


def wants_one_way(spec: TestSpec) -> bool:
    """Whether the test requests a one-way partition."""
    shapes = words_of(spec.options.get("shapes", ""))
    return "partition" in spec.nemesis and not ONE_WAY_SHAPES.isdisjoint(shapes)


def refuse_impossible_words(
    spec: TestSpec, available: frozenset[Fault], missing: Mapping[Fault, str]
) -> None:
    """Refuse (Unsupported) a partition shape or a target that is not possible on this testbed.

    Args:
        spec: of the test; its options are well-formed.
        available: the possible kinds of faults.
        missing: for each other kind, how to make it possible.
    """
    min_nodes = {**LEAST_NODES, **dict.fromkeys(FOUR_NODE_SHAPES, 4)}
    for name in ("targets", "shapes"):
        for word in words_of(spec.options.get(name, "")):
            if word in ONE_WAY_SHAPES and Fault.ONE_WAY not in available:
                why = missing[Fault.ONE_WAY]
                raise Unsupported(
                    f"option {name}={word}: one-way partitions are not possible on "
                    f"{spec.substrate}: {why}"
                )
            if len(spec.nodes) < min_nodes.get(word, 1):
                raise Unsupported(
                    f"option {name}={word} needs {min_nodes[word]} nodes or more, and this test has "
                    f"{len(spec.nodes)}; raise --nodes or leave {word} out"
                )
