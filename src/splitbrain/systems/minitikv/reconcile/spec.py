"""What a cluster should be like: ``cluster.toml``.

    stores = 3                  # at least so many
    max_stores = 8              # rules may add stores up to this number; default: as ``stores``
    replicas = 3                # of each region
    placement_drivers = 3
    sites = ["north", "south"]  # stores are spread over them, and so are replicas
    disk = "20G"                # of each store, for the rules
    keep_versions = "10m"       # older versions are deleted; default: all are kept

    [recovery]
    restart_after = "2s"        # a store whose process has ended
    replace_after = "1m"        # replace a store that has been silent for this time

    [[rules]]                   # instead of the default rules; rules = [] for none
    metric = "disk"             # the share in use; or regions, or cpu
    above = 0.8
    every = "5m"
    action = "add-store"        # or add-cpu

The same struct is the ``spec`` of other formats, such as a Kubernetes resource:

    >>> spec = spec_of({"stores": 5, "max_stores": 8})
    >>> spec.stores, spec.store_limit, spec.recovery.replace_after_s
    (5, 8, 60.0)
    >>> try:
    ...     spec_of({"stores": 2})
    ... except InvalidSpec as error:
    ...     print(error)
    replicas: 3 replicas need 3 stores or more, and stores is 2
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
    """A specification that cannot be met; ``path`` leads to the key that is to be changed."""

    def __init__(self, path: TomlPath, problem: str) -> None:
        super().__init__(f"{_path_text(path)}: {problem}" if path else problem)
        self.path = path
        self.problem = problem


class _Table(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    pass


class Recovery(_Table, frozen=True, kw_only=True):
    """How soon lost stores are back.

    Attributes:
        restart_after: a store whose process has ended is started again with its data.
        replace_after: a store that has been silent for this time is replaced by another one.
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
    """What to do when one store has too much to do.

    Attributes:
        metric: ``regions`` on the store; the share of its ``disk`` or ``cpu`` that is in use.
        above: the rule applies while the metric is larger.
        every: how often it is looked at; empty: each time the cluster is.
        lasting: for how long it has to be above; empty: once is enough.
        action: ``add-store``, or ``add-cpu``: give this store more processor time.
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
"""The rules of a specification that has none of its own."""


class ClusterSpec(_Table, frozen=True, kw_only=True):
    """A cluster as it should be.

    Attributes:
        stores: how many there are at least.
        max_stores: how many there may be; 0: as ``stores``, so that rules add none.
        replicas: of each region; odd, for an even number survives no more failures.
        placement_drivers: members of the placement driver, 1 or 3.
        sites: stores are spread over them evenly, and the replicas of a region, too.
        keep_versions: how long old versions of keys are kept; empty: for ever.
        disk: size of each store's, such as ``20G``; empty: rules know none.
        cpus: processor time of each store at first, in cores; 0: unlimited.
        max_cpus: what rules may give to a store; 0: as ``cpus``.
        cooldown: no step that rules have caused is undone so soon.
        rules: what to do about load; by default the three in ``RULES``.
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
        """How many stores rules may bring the cluster to."""
        return max(self.stores, self.max_stores)

    @property
    def cpu_limit(self) -> float:
        """How many cores rules may give to a store."""
        return max(self.cpus, self.max_cpus)

    @property
    def keep_versions_s(self) -> float:
        """0: for ever."""
        return duration_s(self.keep_versions) if self.keep_versions else 0.0

    @property
    def disk_bytes(self) -> int:
        """0: unknown."""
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
    """The specification from plain values; ``kind`` may be a subclass with more keys.

    Raises:
        InvalidSpec: a key is unknown, a value is not of its kind, or no cluster can be like that.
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
    """The specification in a file.

    Raises:
        MalformedFile: the file and its line, and what is wrong there.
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
        raise MalformedFile(path, int(line or last_line), f"not TOML: {message}") from error
    try:
        return spec_of(raw)
    except InvalidSpec as error:
        raise MalformedFile(path, line_of(line_index(text), error.path), str(error)) from error


def check_change(old: ClusterSpec, new: ClusterSpec) -> None:
    """Refuse a change that a cluster with data cannot make.

    Raises:
        InvalidSpec: one of :data:`FIXED` differs.
    """
    for name in FIXED:
        old_value, new_value = getattr(old, name), getattr(new, name)
        if old_value != new_value:
            raise InvalidSpec(
                (name,),
                f"the cluster was made with {_value_text(old_value)}, which cannot change to "
                f"{_value_text(new_value)}; restore it, or make a new cluster",
            )


def _problems(spec: ClusterSpec) -> Iterator[tuple[TomlPath, str]]:
    """Contradictions in the specification; the first one is reported."""
    stores, replicas = spec.stores, spec.replicas
    if replicas > stores:
        problem = f"{replicas} replicas need {replicas} stores or more, and stores is {stores}"
        yield ("replicas",), problem
    if replicas % 2 == 0:
        problem = f"{replicas} survive no more failures than {replicas - 1}; give an odd number"
        yield ("replicas",), problem
    if 0 < spec.max_stores < stores:
        yield ("max_stores",), f"{spec.max_stores} is less than stores, which is {stores}"
    if 0 < spec.max_cpus < spec.cpus:
        yield ("max_cpus",), f"{spec.max_cpus:g} is less than cpus, which is {spec.cpus:g}"
    if spec.max_cpus and not spec.cpus:
        yield ("max_cpus",), "without cpus stores have no limit that could be raised"
    yield from _site_problems(spec)
    yield from _duration_problems(spec)
    for index, rule in enumerate(spec.rules):
        if rule.metric != "regions" and rule.above >= 1:
            problem = f"{rule.above:g} is never exceeded by a share; write 80 % as 0.8"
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
        problem = f"a transaction may last {limit_s:g} s, and needs its versions; give more"
        yield ("keep_versions",), problem
    recovery = spec.recovery
    if recovery.replace_after_s <= recovery.restart_after_s:
        problem = f"{recovery.replace_after} is not longer than restart_after"
        yield ("recovery", "replace_after"), problem


def _site_problems(spec: ClusterSpec) -> Iterator[tuple[TomlPath, str]]:
    for site in spec.sites:
        if not SITE.fullmatch(site):
            yield (
                ("sites",),
                f"{site!r} is no name; take letters, digits and - . _ between them",
            )
    if len(set(spec.sites)) < len(spec.sites):
        yield ("sites",), "a name is there twice"
    if len(spec.sites) > spec.stores:
        yield ("sites",), f"{spec.stores} stores cannot be at {len(spec.sites)} sites"


def _check_keys(raw: Mapping[str, Any], spec_kind: type[ClusterSpec]) -> None:
    """Refuse unknown keys, with the nearest one."""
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
        for key in table if isinstance(table, Mapping) else ():
            if key not in fields:
                matches = difflib.get_close_matches(key, fields, n=1)
                hint = (
                    f"did you mean {matches[0]}?" if matches else f"known: {', '.join(fields)}"
                )
                raise InvalidSpec((*path, key), f"there is no such key; {hint}")


def _parse_path(location: str) -> TomlPath:
    """The path that msgspec writes at the end of an error.

    >>> _parse_path(".rules[1].above")
    ('rules', 1, 'above')
    """
    parts = re.findall(r"\.(\w+)|\[(\d+)\]", location)
    return tuple(key or int(index) for key, index in parts)


def _path_text(path: TomlPath) -> str:
    """The path for people: tables of an array are numbered from 1.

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
"""The label by which the placement driver knows a store's site."""
_REPLACEMENTS = 100
"""How many stores can be replaced before nodes have to restart to learn more names."""
_SPLIT_BYTES = 8 << 20


def member_names(spec: ClusterSpec) -> tuple[str, ...]:
    """Nodes that have a member of the placement driver."""
    return tuple(f"pd{number}" for number in range(1, spec.placement_drivers + 1))


def store_names(spec: ClusterSpec, last: int) -> tuple[str, ...]:
    """Names of all stores, including later ones; ``last`` is the highest number so far.

    The placement driver never takes back a store that it has emptied, so a new store has a new name.
    When a node starts, it gets the names of all stores that may be added later.

    >>> store_names(ClusterSpec(stores=3), 3)[-1], store_names(ClusterSpec(stores=3), 9)[-1]
    ('n106', 'n112')
    """
    count = max(last, spec.stores) + spec.store_limit + _REPLACEMENTS
    return tuple(f"n{number}" for number in range(1, count + 1))


def store_number(store: str) -> int:
    """The store's ID in the placement driver."""
    return int(store.removeprefix("n"))


def site_of(spec: ClusterSpec, store: str) -> str:
    """The store's site: stores are assigned round-robin; empty if the cluster has no sites."""
    return spec.sites[(store_number(store) - 1) % len(spec.sites)] if spec.sites else ""


def spares(spec: ClusterSpec, names: Sequence[str]) -> tuple[Spare, ...]:
    """Stores that can be added, each with its site."""
    return tuple(Spare(name=name, site=site_of(spec, name)) for name in names)


def member_config(spec: ClusterSpec, node: str, scale: float) -> PdConfig:
    """``scale`` multiplies all timeouts of the protocol."""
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
    """``stores``: the names that the node knows; ``mode``: ``txn`` or ``raw``."""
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
