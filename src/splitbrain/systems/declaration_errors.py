"""Finds the mistakes in a plugin's description that would otherwise be ignored or fail late.

A system enables features by defining members with certain names. A misspelled or misplaced member
would therefore silently disable its feature, and the test would pass without it. A name counts as
misspelled if it resembles a missing one, or is its synonym. Names that start with an underscore are
exempt.
"""

from __future__ import annotations

import difflib
import inspect
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from typing import Final, cast

import msgspec

from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.declarations import Driver, FaultModel, Server
from splitbrain.contracts.deployment import PROTOCOLS, Deployment, Sessions
from splitbrain.contracts.discovery import is_bundled
from splitbrain.contracts.option import Options
from splitbrain.contracts.routine import MARK, PARAMETERS, deployment_routines, takes
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.variation import Variations
from splitbrain.errors import RequestError, describe_origin
from splitbrain.systems.sql.database import SqlDatabase
from splitbrain.systems.sql.deployment import SqlDeployment

_TYPO_SIMILARITY: Final = 0.87
"""The least ``difflib`` ratio between a misspelled name and the intended one."""
_COMMON_NAMES: Final = ("client", "server", "driver", "options", "name")
"""The members of a system whose names a deployment may use for its own purposes."""
_GUIDE: Final = "docs/reference/systems.md"
_MEANINGS: Final = {
    "server": "needs ports same_addresses data_files failure_log_lines expected_log_lines",
    "driver": "drivers timestamps retried_vocabularies proxied_clients",
    "faults": "fault_model withstands also_withstands further_faults",
    "variations": "hunt_settings hunt_options hunt_client_options hunt_presets hunt_node_counts "
    "world_options",
    "timeouts": "election_timeout_s op_timeout_s default_op_timeout_s",
    "consistency": "level",
    "classify_error": "refused",
    "is_ready": "ready serves",
    "is_leader": "leads",
    "leaders": "primaries",
    "close": "disconnect",
}
_SYNONYMS: Final = {
    name: member for member, names in _MEANINGS.items() for name in names.split()
}
"""The member that each name suggests. Ignoring one of these could cause a wrong verdict."""
_METHODS: Final[Mapping[str, tuple[str, ...]]] = {
    **PARAMETERS,
    **{
        name: tuple(inspect.signature(method).parameters)[1:]
        for owner in (Deployment, *PROTOCOLS)
        for name, method in vars(owner).items()
        if not name.startswith("_") and name not in ("address", "wait_until")
    },
}
"""The methods that splitbrain calls on a deployment, with their parameters."""
_MEMBERS: Final = tuple(name for name in vars(SystemUnderTest) if not name.startswith("_"))
_fields: Final = cache(msgspec.structs.fields)
"""msgspec evaluates the annotations in each call, and a hunt checks its plugin hundreds of times."""


def check_declaration(system: type[SystemUnderTest]) -> None:
    """Raise RequestError for the first mistake in a plugin's class or in its deployment."""
    if is_bundled(system):
        return
    # Each check assumes that the earlier ones have passed, so stop at the first problem.
    if problem := next(_problems(system), None):
        raise RequestError(f"{describe_origin(system)} {problem}. See {_GUIDE}")


def _problems(system: type[SystemUnderTest]) -> Iterator[str]:
    yield from _wrong_types(system)
    for protocol in PROTOCOLS:
        if protocol in system.__mro__:
            yield (
                f"lists the protocol {protocol.__name__}, which describes a Deployment. Move it "
                "to the base classes of the system's Deployment"
            )
    kind = system.Deployment
    for name, value in _own_members(system):
        if name in _METHODS or (inspect.isfunction(value) and MARK in vars(value)):
            yield f"defines {name}, which is a method of its Deployment. Move it there"
        yield from _misnamed(name, system, _MEMBERS)
    for name, value in _own_members(kind):
        is_declaration = inspect.isroutine(value) or isinstance(
            value, FaultModel | msgspec.Struct
        )
        if is_declaration and name in _MEMBERS and name not in _COMMON_NAMES:
            yield f"defines {name} in its Deployment. Move it to the system's own class"
        if inspect.isfunction(value) and MARK not in vars(value):
            yield from _misnamed(name, kind, _METHODS)
    yield from _wrong_signatures(kind)
    yield from _unimplemented(kind)
    if issubclass(system, SqlDatabase):
        connects = (
            system.connect is not SqlDatabase.connect
            or system.Deployment.connect is not SqlDeployment.connect
        )
        if not connects or "dialect" not in dir(system):
            yield "must define the method connect(self, address, timeout_s) and the attribute dialect"
    elif kind.open_client is Deployment.open_client and not issubclass(kind, Sessions):
        may_set_client = system.__init__ is not object.__init__ or issubclass(
            system, SelfManaged
        )
        if system.client is None and not may_set_client:
            yield "must define the attribute client"


def _wrong_types(system: type[SystemUnderTest]) -> Iterator[str]:
    for name, value, expected in (
        ("server", system.server, Server),
        ("driver", system.driver, Driver),
        ("variations", system.variations, Variations),
    ):
        if not isinstance(value, expected):
            yield f"must set {name} to splitbrain.{expected.__name__}(...), not to {value!r}"
        for field in _fields(type(value)):
            given = getattr(value, field.name)
            if isinstance(field.default, tuple) and isinstance(given, str | int):
                yield f"must set {field.name} to a tuple, such as ({given!r},)"
            if field.default_factory is dict and not isinstance(given, Mapping):
                yield f"must set {field.name} to a dictionary, not to {given!r}"
    if not callable(system.faults):
        yield "must set faults to splitbrain.FaultModel(...)"
    for method in ("timeouts", "consistency", "validate"):
        if not callable(inspect.getattr_static(system, method)):
            yield f"must define {method} as a method with the parameters (self, spec)"
    if isinstance(cast("object", system.vocabularies), str):
        yield f"must set vocabularies to a set, such as {{{system.vocabularies!r}}}"
    if not isinstance(system.options, Mapping) and not _extends(system.options, Options):
        yield "must set options to a subclass of splitbrain.Options, or to a dictionary"
    base = SqlDeployment if issubclass(system, SqlDatabase) else Deployment
    if not _extends(system.Deployment, base):
        yield f"has a Deployment that does not extend splitbrain.{base.__name__}"


def _extends(value: object, base: type) -> bool:
    return isinstance(value, type) and issubclass(value, base)


def _wrong_signatures(kind: type[Deployment]) -> Iterator[str]:
    expected = {**dict.fromkeys(deployment_routines(kind), ("node",)), **_METHODS}
    for name, value in _own_members(kind):
        if name not in expected or not inspect.isfunction(value):
            continue
        if not takes(value, len(expected[name])):
            yield f"must give {name} the parameters ({', '.join(('self', *expected[name]))})"
        is_async = inspect.iscoroutinefunction(value)
        if is_async and name in ("open_client", "joining_program"):
            yield f"must define {name} with def"
        if not is_async and name in ("launch", "open_session"):
            yield f"must define {name} with async def"
    if kind.__init__ is not object.__init__ and not takes(kind.__init__, 0):
        yield "has a Deployment whose __init__ requires arguments. Use self.spec instead"


def _unimplemented(kind: type[Deployment]) -> Iterator[str]:
    for protocol in PROTOCOLS:
        for name in sorted(protocol.__abstractmethods__):
            if inspect.getattr_static(kind, name, None) is vars(protocol)[name]:
                yield (
                    f"has a Deployment that lists the protocol {protocol.__name__}, but does not "
                    f"define {name}. Define the method, or remove the protocol"
                )


def _own_members(kind: type) -> Iterator[tuple[str, object]]:
    for base in kind.__mro__:
        if base is object or is_bundled(base):
            continue
        for name, value in vars(base).items():
            if not name.startswith("_"):
                yield name, value


def _misnamed(name: str, owner: type, known: Collection[str]) -> Iterator[str]:
    """Report a member whose name resembles one that splitbrain uses and the class is missing."""
    if name in known:
        return
    if name in _SYNONYMS:
        definer = next(base for base in owner.__mro__ if name in vars(base))
        is_helper = _SYNONYMS[name] in vars(definer)
        intended = [] if is_helper else [_SYNONYMS[name]]
    else:
        missing = {*known} - {own for own, _ in _own_members(owner)}
        intended = difflib.get_close_matches(name, missing, n=1, cutoff=_TYPO_SIMILARITY)
    for new in intended:
        yield f"defines {name}, which splitbrain does not use. Define {new}, or rename it to _{name}"
