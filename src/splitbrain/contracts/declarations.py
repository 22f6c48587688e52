"""The values with which a system describes its server, its driver, its timing and its faults."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.spec import TestSpec


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about the program that each node runs.

    Attributes:
        requires: maps each required program to the Debian package that provides it.
        check_installation: a function that takes the spec, and raises ``NotInstalled`` if this
            machine has no suitable server. It replaces the search for ``requires`` on the PATH.
        successors: other names that the program may have in the directory ``upgrade-binaries``.
        ports: the names of a node's additional ports. ``node.ports[name]`` is the address to listen
            on, and ``links.at(name)`` has the addresses of the peers.
        same_addresses: whether all members must use the same address for a given peer, or a
            function that takes the spec and returns that. Partitions then require ``netns``,
            ``docker`` or ``ssh``.
        data_files: the names or glob patterns of a node's data files, relative to its ``data_dir``.
            The faults ``bit-flip``, ``truncate`` and ``stale-block`` corrupt these files.
        failure_log_lines: regular expressions for log lines that report a bug, in addition to the
            panics, failed assertions and sanitizer reports that splitbrain recognizes.
        expected_log_lines: regular expressions for log lines that look like such a report, but are
            harmless.
        native: whether the program is independent of Python and of your working directory. It then
            starts in its data directory, and ``--on sim`` is rejected.
        launcher: whether the command is a parent process that supervises the actual server.
        drops_root: whether the server switches to the user ``nobody`` when root starts it.
        sharded: whether ``leaders`` returns the leaders of several shards. The role ``follower``
            then excludes all of them, instead of only the first.
    """

    requires: Mapping[str, str] = {}
    check_installation: Callable[[TestSpec], None] | None = None
    successors: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()
    same_addresses: bool | Callable[[TestSpec], bool] = False
    data_files: tuple[str, ...] = ()
    failure_log_lines: tuple[str, ...] = ()
    expected_log_lines: tuple[str, ...] = ()
    native: bool = False
    launcher: bool = False
    drops_root: bool = False
    sharded: bool = False


class Driver(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about a system's clients.

    Attributes:
        requires: maps each Python package that the client imports to its ``pip install`` argument.
            If a package is missing, the error prints the command that installs it.
        isolation_levels: the supported values of the ``isolation`` option.
        timestamps: whether transactions report their timestamps. Otherwise, they are checked only
            against the values that clients observed.
        retries: the vocabularies whose clients enable their driver's retries if the option
            ``driver-retries`` is set. The option is rejected for all others.
        sticky: whether each client is served only by the node that it connected to. An operation
            that succeeds while that node is paused then shows that the pause had no effect.
        proxied: whether each client has its own connections, at addresses that went through
            ``proxied``. The faults between clients and servers require this.
        login: the environment variables with which a client program logs in to servers that
            splitbrain started.
        schemes: the URL schemes in ``--endpoints`` that select this system if ``--system`` is
            omitted, such as ``("redis", "rediss")``.
    """

    requires: Mapping[str, str] = {}
    isolation_levels: Sequence[str] = ("snapshot", "read-committed", "serializable")
    timestamps: bool = False
    retries: Collection[str] = ()
    sticky: bool = False
    proxied: bool = True
    login: Mapping[str, str] = {}
    schemes: tuple[str, ...] = ()


class Timeouts(msgspec.Struct, frozen=True, kw_only=True):
    """The time scale of one test.

    Attributes:
        election_s: roughly how long the system takes to detect a failed node and continue without
            it. Faults are timed in multiples of this value.
        operation_s: the clients' timeout, unless the option ``op-timeout`` is set. The default is
            twice ``election_s``.
        failover_s: the time within which another node replaces an isolated leader, or 0 if the
            leader is fixed. The default is three times ``election_s``. The option
            ``failover-seconds`` overrides it.
    """

    election_s: float
    operation_s: float | None = None
    failover_s: float | None = None


class FaultModel:
    """The faults under which a system claims to be correct. Hunts and ``--nemesis all`` use only these.

    >>> model = FaultModel([*FaultModel.DEFAULT, Fault.POWER], also=["transfer"])
    >>> Fault.POWER in model.kinds, Fault.CLOCK_JUMP in model.kinds
    (True, False)

    Args:
        kinds: the kinds of faults, or a mapping from each kind to its ``Limit``. The default is
            ``FaultModel.DEFAULT``, which a correct replicated program withstands over TCP:
            partitions, kills, pauses, slow disks, and slow or lossy links.
        also: the names of further faults, as in ``--nemesis``, such as routine operations and your
            own faults. Only those that the test supports are used.
        restarts: whether the data survives a clean restart of a node.
    """

    DEFAULT: Final = (
        Fault.PARTITION,
        Fault.ONE_WAY,
        Fault.KILL,
        Fault.PAUSE,
        Fault.DELAY,
        Fault.RATE,
        Fault.LOSS,
        Fault.DUPLICATION,
        Fault.REORDERING,
        Fault.CLIENT_LINKS,
        Fault.DISK_SLOW,
    )

    def __init__(
        self,
        kinds: Iterable[Fault] | Mapping[Fault, Limit] = DEFAULT,
        *,
        also: Iterable[str] = (),
        restarts: bool = True,
    ) -> None:
        if isinstance(kinds, str) or isinstance(also, str):
            raise TypeError("FaultModel takes lists of faults, such as also=['transfer']")
        # The order of a set differs between processes, and must not affect seeded choices.
        if isinstance(kinds, set | frozenset):
            kinds = sorted(kinds)
        if not isinstance(kinds, Mapping):
            kinds = dict.fromkeys(kinds, Limit())
        if not all(isinstance(limit, Limit) for limit in kinds.values()):
            raise TypeError(
                "FaultModel maps each kind to a Limit, such as Limit(nodes='minority')"
            )
        self.kinds: Mapping[Fault, Limit] = {
            Fault(kind): limit for kind, limit in kinds.items()
        }
        if isinstance(also, set | frozenset):
            also = sorted(also)
        self.also: Sequence[str] = tuple(also)
        self.restarts = restarts

    def __call__(self, spec: TestSpec) -> FaultModel:
        """Return this model, so that it can stand in for the method ``faults``."""
        return self
