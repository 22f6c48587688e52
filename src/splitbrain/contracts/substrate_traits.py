"""What is known about a substrate from its name alone. Bundled substrates are registered here.

Much code has only a spec or a stored run, and must not import the substrate: that is slow, and the
substrate may come from a plugin that is no longer loaded. Such code asks for the trait that it
depends on. It never compares names, because a new substrate would have to find every comparison.

>>> traits_of("netns").uses_local_programs, traits_of("my-cloud") == Traits()
(True, True)

Code that has the substrate or its testbed uses ``contracts.substrate_capabilities``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import msgspec


class Delays(msgspec.Struct, frozen=True, kw_only=True):
    """The time that a substrate adds to what the system itself needs.

    Attributes:
        setup_s: the usual time to prepare the nodes for a run.
        restart_s: the usual time until a node is ready after a fault.
        slow_restart_s: that time after repeated faults, which may cause a back-off.
        restart_limit_s: the time after which the restart of one node counts as hung.
        readiness_s: how long a node may be ready before clients are sent to it again.
    """

    setup_s: float = 0.0
    restart_s: float = 0.0
    slow_restart_s: float = 0.0
    restart_limit_s: float = 0.0
    readiness_s: float = 0.0


class Traits(msgspec.Struct, frozen=True, kw_only=True):
    """The fixed properties of a substrate. The defaults describe real nodes on other machines.

    Each trait is one fact that a substrate could have without the others.

    Attributes:
        is_simulated: whether the nodes run in the simulator. Time is then virtual, the spec
            determines the whole run, and the nodes have no operating system.
        uses_local_programs: whether the nodes run the programs that are installed on this machine.
        builds_images: whether the nodes run an image that is built from Debian's packages, unless
            the test selects one.
        shares_ip_address: whether all nodes listen on this machine's loopback address.
        has_link_proxies: whether network faults are injected by a TCP proxy on each link. Proxies
            see calls and unused links, but a program that ignores its ``links`` bypasses them.
        has_permanent_delays: whether links can have latency and jitter that are not faults.
        hides_local_servers: whether this machine's programs run without its network, and so cannot
            reach the servers that they usually can.
        needs_user_namespace: whether a test without root must run in a user namespace.
        selects_binaries: whether the options ``binaries`` and ``upgrade-binaries`` work.
        runs_stacks: whether the services of a ``Stack`` can be started.
        takes_endpoints: whether clients can use the existing servers in ``--endpoints``.
        controls_endpoints: whether those servers are the nodes, so that faults can strike them.
            An address may lead to any of the nodes, and the cluster performs its own failovers.
        relays_clients: whether clients can reach servers only through forwarded ports on this
            machine. The testbed then implements ``RelaysClients``.
        node_settings: the settings or options that select existing nodes. A substrate that has any
            implements ``FindsNodes``.
        attaches_to_servers: whether those existing nodes already run their servers.
        restarts_nodes: whether a killed node restarts by itself, possibly before the fault ends
            and before another node has become the leader.
        has_fixed_configuration: whether a test can choose neither the number of nodes nor the
            settings of their servers.
        nodes_outlive_runs: whether all tests use the same existing nodes, which may also serve
            others. Tests then take turns, and shrinking never increases their impact.
        extra_crashes: the bundled faults that end a node only on this substrate. A system that
            withstands kills and restarts also withstands these.
        checkers: the bundled checkers for the events that the testbed records (``WatchesNodes``).
        delays: the time by which estimates and timeouts are extended.
    """

    is_simulated: bool = False
    uses_local_programs: bool = False
    builds_images: bool = False
    shares_ip_address: bool = False
    has_link_proxies: bool = False
    has_permanent_delays: bool = False
    hides_local_servers: bool = False
    needs_user_namespace: bool = False
    selects_binaries: bool = False
    runs_stacks: bool = False
    takes_endpoints: bool = False
    controls_endpoints: bool = False
    relays_clients: bool = False
    node_settings: tuple[str, ...] = ()
    attaches_to_servers: bool = False
    restarts_nodes: bool = False
    has_fixed_configuration: bool = False
    nodes_outlive_runs: bool = False
    extra_crashes: tuple[str, ...] = ()
    checkers: tuple[str, ...] = ()
    delays: Delays = Delays()


TRAITS: Final[Mapping[str, Traits]] = {
    "sim": Traits(is_simulated=True, has_permanent_delays=True),
    "local": Traits(
        uses_local_programs=True,
        shares_ip_address=True,
        has_link_proxies=True,
        has_permanent_delays=True,
        selects_binaries=True,
        runs_stacks=True,
        takes_endpoints=True,
    ),
    "netns": Traits(
        uses_local_programs=True,
        hides_local_servers=True,
        needs_user_namespace=True,
        selects_binaries=True,
        runs_stacks=True,
    ),
    "docker": Traits(
        builds_images=True,
        selects_binaries=True,
        runs_stacks=True,
        node_settings=("compose", "containers"),
        attaches_to_servers=True,
    ),
    "ssh": Traits(selects_binaries=True, node_settings=("hosts", "hosts_file")),
    "kubernetes": Traits(
        takes_endpoints=True,
        controls_endpoints=True,
        relays_clients=True,
        node_settings=("selector", "statefulset"),
        attaches_to_servers=True,
        restarts_nodes=True,
        has_fixed_configuration=True,
        nodes_outlive_runs=True,
        extra_crashes=("delete", "evict"),
        checkers=("pods",),
        delays=Delays(
            setup_s=30.0,  # the helper pods must start
            restart_s=20.0,
            slow_restart_s=60.0,  # the kubelet's back-off, and cached DNS records
            restart_limit_s=600.0,  # a grace period, the longest back-off, and readiness
            readiness_s=10.0,  # the default period of a readiness probe
        ),
    ),
}
_DEFAULTS: Final = Traits()


def traits_of(substrate: str) -> Traits:
    """Return the traits of a bundled substrate, or the defaults for any other name."""
    return TRAITS.get(substrate, _DEFAULTS)


def substrates_with(has_trait: Callable[[Traits], bool]) -> str:
    """List the substrates that have a trait, for the remedy in an error message.

    >>> substrates_with(lambda traits: traits.uses_local_programs)
    'local or netns'
    """
    *others, last = (name for name, traits in TRAITS.items() if has_trait(traits))
    return f"{', '.join(others)} or {last}" if others else last


def substrate_of_option(name: str) -> str | None:
    """Return the bundled substrate whose name qualifies an option, if there is one.

    >>> substrate_of_option("kubernetes.context"), substrate_of_option("etcd.quota")
    ('kubernetes', None)
    """
    namespace, dot, _ = name.partition(".")
    return namespace if dot and namespace in TRAITS else None


def node_settings() -> dict[str, str]:
    """Map each setting that selects existing nodes to its substrate."""
    return {
        setting: name for name, traits in TRAITS.items() for setting in traits.node_settings
    }


def server_settings() -> list[str]:
    """Return the settings that select servers that are already running."""
    settings = ["endpoints"]
    for traits in TRAITS.values():
        if traits.attaches_to_servers:
            settings += traits.node_settings
    return settings
