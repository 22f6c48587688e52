"""The desired state of a cluster, as declared in ``cluster.toml``.

    stores = 3                  # the minimum number of stores
    max_stores = 8              # rules may add stores up to this number (default: ``stores``)
    replicas = 3                # replicas per region
    placement_drivers = 3
    sites = ["north", "south"]  # stores and replicas are spread over these sites
    disk = "20G"                # the disk size of each store, used by the rules
    keep_versions = "10m"       # delete older versions (default: keep all)

    [recovery]
    restart_after = "2s"        # restart a store this long after its process exits
    replace_after = "1m"        # replace a store that is unresponsive for this long

    [[rules]]                   # replaces the default rules; rules = [] disables them
    metric = "disk"             # disk, cpu or regions
    above = 0.8
    every = "5m"
    action = "add-store"        # or add-cpu

Other formats, such as the ``spec`` of a Kubernetes resource, use the same struct:

    >>> spec = spec_of({"stores": 5, "max_stores": 8})
    >>> spec.stores, spec.store_limit, spec.recovery.replace_after_s
    (5, 8, 60.0)
    >>> try:
    ...     spec_of({"stores": 2})
    ... except InvalidSpec as error:
    ...     print(error)
    replicas: 3 replicas require at least 3 stores, but stores is 2
"""

from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar, overload

import msgspec
from msgspec import Meta

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.documents import TomlPath, line_index, line_of
from splitbrain.contracts.settings import duration_s, size_bytes
from splitbrain.env.nesting import parse_toml
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.text import read_text
from splitbrain.systems.minitikv.reconcile.state import Spare

Count = Annotated[int, Meta(ge=1, le=99)]
Cpus = Annotated[float, Meta(ge=0)]
SITE = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")
"""A site's name must be valid as the value of a Kubernetes label."""


class InvalidSpec(RequestError):
    """The specification is invalid. ``path`` locates the key that must be changed."""

    def __init__(self, path: TomlPath, problem: str) -> None:
        super().__init__(f"{_path_text(path)}: {problem}" if path else problem)
        self.path = path
        self.problem = problem


class _Table(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    pass


class Recovery(_Table, frozen=True, kw_only=True):
    """How quickly failed stores are restarted or replaced.

    Attributes:
        restart_after: how long to wait before an exited store is restarted with its data.
        replace_after: how long a store may be unresponsive before it is replaced.
    """

    restart_after: str = "2s"
    replace_after: str = "1m"

    @property
    def restart_after_s(self) -> float:
        return duration_s(self.restart_after)

    @property
    def replace_after_s(self) -> float:
        return duration_s(self.replace_after)


class Rule(_Table, frozen=True, kw_only=True):
    """A scaling rule that reacts to an overloaded store.

    Attributes:
        metric: the number of ``regions`` on the store, or the used fraction of its ``disk`` or
            ``cpu``.
        above: the rule applies while the metric exceeds this value.
        every: how often the rule is evaluated. If empty, it is evaluated at every observation.
        lasting: how long the metric must stay above the limit. If empty, one sample is enough.
        action: ``add-store`` adds a store, and ``add-cpu`` raises the CPU limit of the overloaded
            store.
    """

    metric: Literal["regions", "disk", "cpu"]
    above: Annotated[float, Meta(gt=0)]
    every: str = ""
    lasting: str = ""
    action: Literal["add-store", "add-cpu"] = "add-store"

    @property
    def every_s(self) -> float:
        return duration_s(self.every) if self.every else 0.0

    @property
    def lasting_s(self) -> float:
        return duration_s(self.lasting) if self.lasting else 0.0


RULES = (
    Rule(metric="regions", above=5000),
    Rule(metric="disk", above=0.8, every="5m"),
    Rule(metric="cpu", above=0.75, lasting="10m", action="add-cpu"),
)
"""The default rules."""


class ClusterSpec(_Table, frozen=True, kw_only=True):
    """The desired state of a cluster.

    Attributes:
        stores: the minimum number of stores.
        max_stores: the maximum number of stores. 0 means the same as ``stores``, so that rules add
            none.
        replicas: the number of replicas per region. It must be odd, because an even number
            tolerates no additional failure.
        placement_drivers: the number of placement driver members, 1 or 3.
        sites: the sites over which the stores, and the replicas of each region, are spread evenly.
        keep_versions: how long old versions of keys are kept. If empty, they are kept forever.
        disk: the disk size of each store, such as ``20G``. If empty, disk rules do not apply.
        cpus: the initial CPU limit of each store, in cores. 0 means no limit.
        max_cpus: the highest CPU limit that rules may set. 0 means the same as ``cpus``.
        cooldown: the minimum time before a change made by a rule is undone.
        rules: the scaling rules. By default, there is one each for regions, disk and CPU.
    """

    stores: Count = 3
    max_stores: Annotated[int, Meta(ge=0, le=99)] = 0
    replicas: Count = 3
    placement_drivers: Literal[1, 3] = 3
    sites: tuple[str, ...] = ()
    keep_versions: str = ""
    disk: str = ""
    cpus: Cpus = 0.0
    max_cpus: Cpus = 0.0
    cooldown: str = "1h"
    recovery: Recovery = Recovery()
    rules: tuple[Rule, ...] = RULES

    @property
    def store_limit(self) -> int:
        """The maximum number of stores, including those that rules add."""
        return max(self.stores, self.max_stores)

    @property
    def cpu_limit(self) -> float:
        """The highest CPU limit that rules may set for a store, in cores."""
        return max(self.cpus, self.max_cpus)

    @property
    def keep_versions_s(self) -> float:
        """``keep_versions`` in seconds, or 0 to keep all versions."""
        return duration_s(self.keep_versions) if self.keep_versions else 0.0

    @property
    def disk_bytes(self) -> int:
        """``disk`` in bytes, or 0 if it is unknown."""
        return size_bytes(self.disk) if self.disk else 0

    @property
    def cooldown_s(self) -> float:
        return duration_s(self.cooldown)


FIXED = ("replicas", "placement_drivers", "sites")
"""Fields that cannot change once the cluster exists."""


_Spec = TypeVar("_Spec", bound=ClusterSpec)


@overload
def spec_of(raw: Mapping[str, Any]) -> ClusterSpec: ...
@overload
def spec_of(raw: Mapping[str, Any], kind: type[_Spec]) -> _Spec: ...
def spec_of(raw: Mapping[str, Any], kind: type[ClusterSpec] = ClusterSpec) -> ClusterSpec:
    """Build a specification from plain values. ``kind`` may be a subclass with more keys.

    Raises:
        InvalidSpec: a key is unknown, a value has the wrong type, or the values contradict each
            other.
    """
    _check_keys(raw, kind)
    try:
        spec = msgspec.convert(raw, kind)
    except msgspec.ValidationError as error:
        message, _, location = str(error).partition(" - at `$")
        raise InvalidSpec(_parse_path(location.rstrip("`")), message) from error
    for path, problem in _problems(spec):
        raise InvalidSpec(path, problem)
    return spec


def read_spec(path: Path) -> ClusterSpec:
    """Read a specification from a file.

    Raises:
        MalformedFile: the file is invalid. The error gives the line and the problem.
    """
    text = read_text(path)
    try:
        raw = parse_toml(text, path)
    except tomllib.TOMLDecodeError as error:
        match = re.fullmatch(
            r"(.*) \(at (?:line (\d+), column \d+|end of document)\)", str(error)
        )
        message, line = (match[1], match[2]) if match else (str(error), None)
        last_line = max(1, text.count("\n"))
        raise MalformedFile(path, int(line or last_line), f"invalid TOML: {message}") from error
    try:
        return spec_of(raw)
    except InvalidSpec as error:
        raise MalformedFile(path, line_of(line_index(text), error.path), str(error)) from error


def check_change(old: ClusterSpec, new: ClusterSpec) -> None:
    """Reject changes to the fields that are fixed once a cluster exists.

    Raises:
        InvalidSpec: a field in :data:`FIXED` has changed.
    """
    for name in FIXED:
        old_value, new_value = getattr(old, name), getattr(new, name)
        if old_value != new_value:
            raise InvalidSpec(
                (name,),
                f"this setting cannot change from {_value_text(old_value)} to "
                f"{_value_text(new_value)}, because it is fixed when the cluster is created. "
                "Restore the old value, or create a new cluster.",
            )


def _problems(spec: ClusterSpec) -> Iterator[tuple[TomlPath, str]]:
    """Yield the contradictions in a specification. Only the first one is reported."""
    stores, replicas = spec.stores, spec.replicas
    if replicas > stores:
        problem = (
            f"{replicas} replicas require at least {replicas} stores, but stores is {stores}"
        )
        yield ("replicas",), problem
    if replicas % 2 == 0:
        problem = (
            f"expected an odd number, because {replicas} replicas tolerate no more failures "
            f"than {replicas - 1}"
        )
        yield ("replicas",), problem
    if 0 < spec.max_stores < stores:
        yield ("max_stores",), f"{spec.max_stores} is less than stores, which is {stores}"
    if 0 < spec.max_cpus < spec.cpus:
        yield ("max_cpus",), f"{spec.max_cpus:g} is less than cpus, which is {spec.cpus:g}"
    if spec.max_cpus and not spec.cpus:
        yield (
            ("max_cpus",),
            "requires cpus, because stores otherwise have no CPU limit to raise",
        )
    yield from _site_problems(spec)
    yield from _duration_problems(spec)
    for index, rule in enumerate(spec.rules):
        if rule.metric != "regions" and rule.above >= 1:
            problem = f"expected a fraction below 1, got {rule.above:g}. Write 80% as 0.8."
            yield ("rules", index, "above"), problem


def _duration_problems(spec: ClusterSpec) -> Iterator[tuple[TomlPath, str]]:
    durations: dict[TomlPath, str] = {
        ("cooldown",): spec.cooldown,
        ("recovery", "restart_after"): spec.recovery.restart_after,
        ("recovery", "replace_after"): spec.recovery.replace_after,
    }
    optional_durations: dict[TomlPath, str] = {("keep_versions",): spec.keep_versions}
    for index, rule in enumerate(spec.rules):
        optional_durations["rules", index, "every"] = rule.every
        optional_durations["rules", index, "lasting"] = rule.lasting
    durations |= {path: text for path, text in optional_durations.items() if text}
    if spec.disk:
        try:
            size_bytes(spec.disk)
        except RequestError as error:
            yield ("disk",), str(error)
    for path, text in durations.items():
        try:
            duration_s(text)
        except RequestError as error:
            yield path, str(error)
    limit_s = TxnOptions().limit_s
    if 0 < spec.keep_versions_s <= limit_s:
        problem = f"must be longer than {limit_s:g} s, the maximum duration of a transaction"
        yield ("keep_versions",), problem
    recovery = spec.recovery
    if recovery.replace_after_s <= recovery.restart_after_s:
        problem = f"{recovery.replace_after} is not longer than restart_after"
        yield ("recovery", "replace_after"), problem


def _site_problems(spec: ClusterSpec) -> Iterator[tuple[TomlPath, str]]:
    for site in spec.sites:
        if not SITE.fullmatch(site):
            allowed = "letters and digits, with - . or _ only between them"
            yield ("sites",), f"invalid site name {site!r}: expected {allowed}"
    if len(set(spec.sites)) < len(spec.sites):
        yield ("sites",), "the list contains a duplicate name"
    if len(spec.sites) > spec.stores:
        count = len(spec.sites)
        problem = f"{count} sites require at least {count} stores, but stores is {spec.stores}"
        yield ("sites",), problem


def _check_keys(raw: Mapping[str, Any], spec_kind: type[ClusterSpec]) -> None:
    """Reject unknown keys, and suggest the closest valid one."""
    rules = raw.get("rules")
    tables: list[tuple[TomlPath, Any, type[_Table]]] = [
        ((), raw, spec_kind),
        (("recovery",), raw.get("recovery"), Recovery),
        *(
            (("rules", index), rule, Rule)
            for index, rule in enumerate(rules if isinstance(rules, list) else ())
        ),
    ]
    for path, table, kind in tables:
        fields = kind.__struct_fields__
        if not isinstance(table, Mapping):
            continue
        for key in table:
            if key not in fields:
                matches = difflib.get_close_matches(key, fields, n=1)
                hint = (
                    f"did you mean {matches[0]}?"
                    if matches
                    else f"valid keys: {', '.join(fields)}"
                )
                raise InvalidSpec((*path, key), f"unknown key; {hint}")


def _parse_path(location: str) -> TomlPath:
    """Parse the path that msgspec appends to an error message.

    >>> _parse_path(".rules[1].above")
    ('rules', 1, 'above')
    """
    parts = re.findall(r"\.(\w+)|\[(\d+)\]", location)
    return tuple(key or int(index) for key, index in parts)


def _path_text(path: TomlPath) -> str:
    """Format a path for display. The tables of an array are numbered from 1.

    >>> _path_text(("rules", 1, "above"))
    'rules 2, above'
    """
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f" {part + 1}"
        else:
            text += f", {part}" if text else part
    return text


def _value_text(value: Any) -> str:
    return (", ".join(value) or "none") if isinstance(value, tuple) else str(value)


# -- the nodes: names, sites and configurations ------------------------------------------------

SITE_LABEL = "zone"
"""The label that identifies a store's site to the placement driver."""
_REPLACEMENTS = 100
"""How many stores can be replaced before the nodes must restart to get more store names."""
_SPLIT_BYTES = 8 << 20


def member_names(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the names of the placement driver members."""
    return tuple(f"pd{number}" for number in range(1, spec.placement_drivers + 1))


def store_names(spec: ClusterSpec, last: int) -> tuple[str, ...]:
    """Return the names of all current and future stores. ``last`` is the highest number used so far.

    The placement driver never readmits a store that it has drained, so every new store needs a new
    name. A node is configured at startup with the names of all stores that may be added later.

    >>> store_names(ClusterSpec(stores=3), 3)[-1], store_names(ClusterSpec(stores=3), 9)[-1]
    ('n106', 'n112')
    """
    count = max(last, spec.stores) + spec.store_limit + _REPLACEMENTS
    return tuple(f"n{number}" for number in range(1, count + 1))


def store_number(store: str) -> int:
    """Return the store's ID in the placement driver."""
    return int(store.removeprefix("n"))


def site_of(spec: ClusterSpec, store: str) -> str:
    """Return the store's site, assigned round-robin, or "" if the cluster has no sites."""
    return spec.sites[(store_number(store) - 1) % len(spec.sites)] if spec.sites else ""


def spares(spec: ClusterSpec, names: Sequence[str]) -> tuple[Spare, ...]:
    """Return the stores that can be added, each with its site."""
    return tuple(Spare(name=name, site=site_of(spec, name)) for name in names)


def member_config(spec: ClusterSpec, node: str, scale: float) -> PdConfig:
    """Return the configuration of a PD member. ``scale`` multiplies all protocol timeouts."""
    return PdConfig(
        node=node,
        nodes=member_names(spec),
        scale=scale,
        replicas=spec.replicas,
        regions=spec.store_limit,
        location_labels=(SITE_LABEL,) if spec.sites else (),
        store_down_s=max(6.0, spec.recovery.replace_after_s / scale),
    )


def store_config(
    spec: ClusterSpec, node: str, scale: float, stores: tuple[str, ...], mode: str = "txn"
) -> StoreConfig:
    """Return the configuration of a store, given all store names. ``mode`` is ``txn`` or ``raw``."""
    sites = {name: site_of(spec, name) for name in stores} if spec.sites else {}
    return StoreConfig(
        node=node,
        nodes=stores,
        scale=scale,
        mode=mode,
        pd=member_names(spec),
        first_stores=stores[: spec.replicas],
        labels={name: ((SITE_LABEL, site),) for name, site in sites.items()},
        split_bytes=_SPLIT_BYTES,
    )
