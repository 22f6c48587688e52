"""Parses and validates the arguments of ``splitbrain check`` and ``splitbrain.check``.

``splitbrain --help`` imports this module, so it must stay fast to import.
"""

from __future__ import annotations

import json
import math
import os
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Meta

from splitbrain.contracts.settings import convert
from splitbrain.errors import RequestError, UnknownName
from splitbrain.history.field_map import NO_FIELDS, FieldMap, parse_fields

TxnModel = Literal["list-append", "rw-register", "predicate"]
NilReads = Literal["value", "wildcard"]
Guarantee = Literal[
    "at-least-once", "exactly-once", "fifo", "ordered", "linearizable", "atomic"
]
_Positive = Annotated[float, Meta(gt=0)]

_MODEL_OPTIONS: Final = (
    "initial", "nil_reads", "engine", "linearizable", "level", "versions", "witness", "order",
    "accounts", "total", "negative_balances", "group_size", "converge_seconds", "promise",
)  # fmt: skip


class CheckOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The values of the flags of ``splitbrain check``. See its help for their meaning.

    Attributes:
        model: the value of ``--model`` or ``--txn``. None uses the model of the format or the run.
        initial_is_nil: whether None was given explicitly as the initial value.
        fields: the values of ``--field``.
        promise: the value of ``--guarantee``.
        own_process: whether the process exists only for checking. If so, ``budget_mb`` limits its
            total memory, and otherwise only its growth.
    """

    model: str | None = None
    initial: Any = None
    initial_is_nil: bool = False
    nil_reads: NilReads | None = None
    format: str = "auto"
    engine: str = "auto"
    linearizable: bool = False
    level: str | None = None
    versions: str | None = None
    independent: bool | None = None
    fields: FieldMap = NO_FIELDS
    budget_seconds: _Positive | None = None
    budget_mb: _Positive = 2048.0
    report: Path | None = None
    witness: bool = False
    order: str | None = None
    accounts: str | None = None
    total: int | None = None
    negative_balances: bool = False
    group_size: Annotated[int, Meta(ge=2)] | None = None
    converge_seconds: Annotated[float, Meta(ge=0, le=1e9)] | None = None
    promise: Guarantee | None = None
    own_process: bool = True

    def model_options(self) -> dict[str, Any]:
        """Return the model options that the user specified."""
        defaults = CheckOptions()
        return {
            name: getattr(self, name)
            for name in _MODEL_OPTIONS
            if getattr(self, name) != getattr(defaults, name)
            or (name == "initial" and self.initial_is_nil)
        }


def flag_of(option: str) -> str:
    """Return the flag that sets a field of ``CheckOptions``.

    >>> flag_of("nil_reads"), flag_of("promise")
    ('--nil-reads', '--guarantee')
    """
    flags = {"promise": "--guarantee", "fields": "--field"}
    return flags.get(option, f"--{option.replace('_', '-')}")


@cache
def _option_types() -> Mapping[str, Any]:
    """Evaluate the annotations once, because that takes as long as checking a short history."""
    return {field.name: field.type for field in msgspec.structs.fields(CheckOptions)}


def parse_arguments(arguments: Mapping[str, Any], *, own_process: bool) -> CheckOptions:
    """Validate arguments that are named after the flags. None means unset, except for ``initial``.

    >>> parse_arguments({"model": "bank", "accounts": ["a", "b"]}, own_process=True).model_options()
    {'accounts': 'a,b'}

    Raises:
        RequestError: an argument is unknown, has an invalid value, or conflicts with another one.
    """
    types = dict(_option_types())
    del types["initial_is_nil"], types["own_process"]
    types["guarantee"] = types.pop("promise")
    types["txn"] = TxnModel
    values: dict[str, Any] = {}
    for name, value in arguments.items():
        if name not in types:
            raise UnknownName("argument", name, {*types, "load"})
        if value is not None:
            values[name] = _parse_value(name, value, types[name])
    if math.isinf(values.get("budget_mb", 0) * (1 << 20)):
        raise RequestError(
            f"--budget-mb {values['budget_mb']:g} is too large; use a smaller value, such as 2048"
        )
    if "txn" in values:
        if "model" in values:
            raise RequestError("--txn and --model cannot be used together; remove one of them")
        values["model"] = values.pop("txn")
    if "guarantee" in values:
        values["promise"] = values.pop("guarantee")
    initial_is_nil = "initial" in arguments and arguments["initial"] is None
    return CheckOptions(**values, initial_is_nil=initial_is_nil, own_process=own_process)


def _parse_value(name: str, value: Any, type_: Any) -> Any:
    if name == "initial":
        try:
            return json.loads(json.dumps(value))  # histories contain lists, not tuples
        except (TypeError, ValueError, RecursionError) as error:
            raise RequestError(
                f"invalid value for 'initial': expected a JSON value ({error})"
            ) from error
    if name == "fields":
        return parse_fields(value)
    if name == "report":
        if not isinstance(value, str | os.PathLike) or Path(value).is_dir():
            raise RequestError(
                f"invalid value {value!r} for 'report': expected the path of a file"
            )
        return Path(value)
    if name in ("accounts", "versions") and isinstance(value, int | list | tuple):
        return str(value) if isinstance(value, int) else ",".join(map(str, value))
    if get_origin(type_) in (Union, UnionType):
        type_ = get_args(type_)[0]  # drop None from the union
    try:
        return convert(value, type_)
    except ValueError as error:
        raise RequestError(f"invalid value {value!r} for '{name}': {error}") from error
