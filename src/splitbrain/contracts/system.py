"""``SystemUnderTest``, the description of a system, and the values that follow from it."""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from types import MappingProxyType
from typing import Any, Final, Protocol, TypeGuard, runtime_checkable

import msgspec

from splitbrain.contracts import deployment
from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.declarations import Driver, FaultModel, Server, Timeouts
from splitbrain.contracts.option import Option, Options
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.testbed import Links, Node, Program
from splitbrain.contracts.variation import Variations, draw_variation, setting_options

_ENDPOINT_TIMEOUT_S: Final = 5.0


class SystemUnderTest:
    """The description of a system. Its methods compute values, and never contact a server.

    A system that splitbrain starts needs a client and the method ``program``::

        class Store(SystemUnderTest):
            client = MyClient  # used as MyClient("127.0.0.1:4001", 2.0).get("key")

            def program(self, spec, node, links):
                peers = ",".join(f"{name}={address}" for name, address in links.items())
                argv = ("my-store", "--listen", node.address, "--data", node.data_dir)
                return Program(name="my-store", argv=(*argv, "--peers", peers))

        SYSTEMS = {"store": Store}

    Save this as ``store.py``, and run ``splitbrain run register --load store.py --system store``.
    Without ``program``, the system tests the existing servers in ``--endpoints``. The rules for
    programs and clients are in docs/reference/systems.md.

    Attributes:
        name: the name in messages, and the namespace of the system's options. The default follows
            from the name of the class, so ``MyStore`` becomes ``my-store``.
        client: a class or function that is called as ``client(address, timeout_s)``. To use a
            separate one for each vocabulary, give a mapping such as ``{"kv": KvClient}``.
        vocabularies: the sets of operations that the clients support, such as ``{"kv", "queue"}``.
            The default is ``kv``, or the keys of ``client``.
        election_s: roughly how many seconds the system needs to recover from the loss of a node.
        server: facts about the program, such as its ports and data files.
        driver: facts about the clients, such as their isolation levels.
        options: an ``Options`` subclass, or a mapping from names to help texts. Users set each
            option as ``SYSTEM.OPTION``, so it cannot clash with any other.
        variations: what hunts and shrinking may vary.
        Deployment: the class of the object that each run gets, often a nested class.
    """

    name: str = ""
    client: Any = None
    vocabularies: AbstractSet[str] = frozenset({"kv"})
    election_s: float = 1.0
    server: Server = Server()
    driver: Driver = Driver()
    options: type[Options] | Mapping[str, str] = MappingProxyType({})
    variations: Variations = Variations()
    Deployment: type[deployment.Deployment] = deployment.Deployment

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        own = vars(cls)
        if "name" not in own:
            words = re.findall(r"[A-Z]?[a-z0-9]+|[A-Z]+(?![a-z])", cls.__name__)
            cls.name = "-".join(words).lower() or "system"
        if isinstance(own.get("client"), Mapping) and "vocabularies" not in own:
            cls.vocabularies = frozenset(cls.client)
        elif isinstance(vocabularies := own.get("vocabularies"), tuple | list):
            cls.vocabularies = frozenset(vocabularies)
        variations = cls.variations
        if (
            isinstance(variations, Variations)
            and variations.settings
            and not variations.namespace
        ):
            cls.variations = msgspec.structs.replace(variations, namespace=cls.name)
        if isinstance(cls.options, Mapping):
            cls.options = {
                k if "." in k else f"{cls.name}.{k}": v for k, v in cls.options.items()
            }
        elif isinstance(cls.options, type) and issubclass(cls.options, Options):
            cls.options._qualify(cls.name)

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the ``Program`` (command, environment and files) that ``node`` runs.

        Args:
            spec: the test. ``spec.nodes`` has the names of all nodes, and ``spec.options`` has the
                values given with ``--option``.
            node: the node to start. The program must serve clients at ``node.address``
                (``host:port``) and store its data under ``node.data_dir``. The files of the
                ``Program`` are written to ``node.config_dir``.
            links: maps the name of each other node to the address at which this node must connect
                to it. For a port declared in ``ports``, use ``links.at("peer")``.
        """
        raise NotImplementedError

    def validate(self, spec: TestSpec) -> None:
        """Raise ``RequestError`` for invalid options, and ``Unsupported`` for a missing feature."""

    def timeouts(self, spec: TestSpec) -> Timeouts:
        """Return the test's time scale. Override this if it depends on the options.

        By default, operations on existing servers may take at least 5 s.
        """
        least_s = _ENDPOINT_TIMEOUT_S if spec.has_endpoints else 0.0
        return Timeouts(
            election_s=self.election_s, operation_s=max(least_s, 2 * self.election_s)
        )

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the fault model. If it is always the same, assign ``faults = FaultModel(...)``.

        A system without a ``program`` promises nothing by default, except on Kubernetes.
        """
        can_be_struck = has_program(self) or spec.traits.controls_endpoints
        return FaultModel() if can_be_struck else FaultModel(())

    def consistency(self, spec: TestSpec) -> str:
        """Return the consistency model that the system guarantees with this test's options.

        The result is a value of ``--level``. An empty string means the strictest level. For the
        workloads ``register`` and ``set``, a system with transactions can return ``"eventual"``,
        which allows stale reads unless the option ``guarantee`` or ``linearizable`` is given.
        """
        return ""

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain why this test's options permit an anomaly of this kind, or return "".

        Args:
            settings: the result of ``server_settings``, or None if it is not available.
        """
        return ""


@runtime_checkable
class HasAlternative(Protocol):
    """A system whose name can stand for several servers."""

    def alternative(self, spec: TestSpec) -> str:
        """Return the name of the system that a new test should use instead, or ""."""


@runtime_checkable
class DrawsOptions(Protocol):
    """A system whose hunts vary more than ``Variations`` can express."""

    def draw_options(self, spec: TestSpec, choices: SettingChoices) -> Mapping[str, Scalar]: ...


def has_program(system: SystemUnderTest | type[SystemUnderTest]) -> bool:
    return inspect.getattr_static(system, "program") is not SystemUnderTest.program


def declared_options(system: type[SystemUnderTest]) -> dict[str, Option]:
    """Return the options and server settings of a system and its base classes, by their keys."""
    return _class_options(system) | setting_options(system.variations)


def declares_option(system: type[SystemUnderTest], key: str) -> bool:
    """Whether ``declared_options`` has this key. It is faster, because it describes no setting."""
    prefix = f"{system.variations.namespace}."
    is_setting = (
        key.startswith(prefix) and key.removeprefix(prefix) in system.variations.settings
    )
    return is_setting or key in _class_options(system)


def _class_options(system: type[SystemUnderTest]) -> dict[str, Option]:
    options: dict[str, Option] = {}
    for base in reversed(system.__mro__):
        if not issubclass(base, SystemUnderTest):
            continue
        if isinstance(base.options, Mapping):
            options |= {k: Option(words=v, owner=base.name) for k, v in base.options.items()}
        else:
            options |= base.options.declarations()
    return options


def draw_options(
    system: SystemUnderTest, spec: TestSpec, choices: SettingChoices
) -> Mapping[str, Scalar]:
    """Choose the system's options for one run of a hunt."""
    if isinstance(system, DrawsOptions):
        return system.draw_options(spec, choices)
    return draw_variation(system.variations, spec, choices, system.consistency)


def election_s_of(system: SystemUnderTest, spec: TestSpec) -> float:
    """Return the unit in which faults are timed. Only the user may know it for existing servers."""
    return RunOptions.of(spec).election_seconds or system.timeouts(spec).election_s


def op_timeout_of(system: SystemUnderTest, spec: TestSpec) -> float:
    """Return the clients' timeout for one operation, in seconds.

    This is the option ``op-timeout`` if it is set, and otherwise follows from ``system.timeouts``.
    Use it in ``program``, for a server setting that must stay below the timeout. A deployment has
    the same value in ``timeout_s``.
    """
    timeouts = system.timeouts(spec)
    return RunOptions.of(spec).op_timeout or timeouts.operation_s or 2 * timeouts.election_s


def longest_op_timeout_s(system: SystemUnderTest, spec: TestSpec) -> float:
    """Return the timeout from which the harness derives its own limit for one operation.

    A system can raise this timeout but not lower it. Even with a short timeout per request, a
    client may need two election timeouts to find a new leader.
    """
    least_s = RunOptions.of(spec).op_timeout or 2 * election_s_of(system, spec)
    return max(least_s, op_timeout_of(system, spec))


def is_description(factory: object) -> TypeGuard[type[SystemUnderTest]]:
    """Return whether an entry of ``SYSTEMS`` is a system's class, and not a function or a stack."""
    return isinstance(factory, type) and issubclass(factory, SystemUnderTest)
