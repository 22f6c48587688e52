"""The settings of a test: name, type, range, default and help of each, defined only here.

The options of ``splitbrain run``, the keys of drills and experiments, the arguments of the pytest
marker and the check of a spec follow from this table:

>>> setting = SETTINGS["time_limit"]
>>> setting.key, setting.flag, setting.default
('time-limit', '--time-limit', 60.0)
>>> setting.convert(0)
Traceback (most recent call last):
ValueError: expected a number > 0.0

To add a setting, add a row, and read its value in ``runner.specify.make_spec``.  The
functions at the end parse and format the durations, sizes and shards that other commands take.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError

LARGEST = 1e18
"""The upper bound of numeric settings: TOML and Python have infinity, which no setting accepts."""

NonEmptyStr = Annotated[str, Meta(min_length=1)]
StrTuple = tuple[NonEmptyStr, ...]
Amount = Annotated[float, Meta(ge=0, le=LARGEST)]
Seconds = Annotated[float, Meta(gt=0, le=LARGEST)]

_UNITS_S = {"": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_UNITS_BYTES = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_SPEC = TestSpec(workload="")


class Setting(msgspec.Struct, frozen=True):
    """One setting of a test.

    Attributes:
        name: its name in Python.
        type: the type of its value, with the range; a tuple is a list in files and a repeated flag.
        help: what ``splitbrain run --help`` says.
        default: its value where it is not given.
        flag: its name on the command line, if that is not ``--`` and the key.
        metavar: stands for the value in the help text; empty for the name of its type.
        field: the field of a TestSpec that has the value unchanged, if there is one.
        scope: who accepts it: ``run``: only ``splitbrain run``; ``python``: the pytest marker, too;
            ``files``: drills and experiments, too.
    """

    name: str
    type: Any
    help: str = ""
    default: Any = None
    flag: str = ""
    metavar: str = ""
    field: str = ""
    scope: Literal["run", "python", "files"] = "files"

    def __post_init__(self) -> None:
        if not self.flag:
            msgspec.structs.force_setattr(self, "flag", f"--{self.key}")

    @property
    def key(self) -> str:
        """The setting's name in files."""
        return self.name.replace("_", "-")

    def convert(self, value: Any) -> Any:
        """The value converted to the setting's type; raises ValueError as ``convert`` does."""
        return convert(value, self.type)


_ROWS = (
    Setting("workload", NonEmptyStr),
    Setting("system", NonEmptyStr, default=_SPEC.system),
    Setting("on", NonEmptyStr, "Where nodes live.", _SPEC.substrate),
    Setting(
        "nodes", Annotated[int, Meta(ge=1, le=100_000)], "Number of nodes.", len(_SPEC.nodes)
    ),
    Setting("topology", NonEmptyStr, "3dc: nodes in three sites (sim, local).", metavar="3dc"),
    Setting(
        "hosts",
        StrTuple,
        "ssh: a node's [user@]host[:port].",
        (),
        "--node",
        "HOST",
        scope="run",
    ),
    Setting(
        "hosts_file",
        NonEmptyStr,
        "ssh: a file of your hosts, one per line.",
        None,
        "--hosts",
        "FILE",
        scope="run",
    ),
    Setting(
        "own",
        bool,
        "ssh: confirm that these hosts may be faulted.",
        False,
        "--yes-i-own-these-hosts",
        scope="run",
    ),
    Setting(
        "compose",
        NonEmptyStr,
        "Docker: test the containers of this compose project, and restore them afterwards.",
        metavar="PROJECT",
        scope="run",
    ),
    Setting(
        "containers",
        StrTuple,
        "Docker: test an existing container; each is a node.",
        (),
        flag="--container",
        metavar="NAME",
        scope="run",
    ),
    Setting(
        "endpoints",
        NonEmptyStr,
        "Test a system that runs already: HOST:PORT for TiKV, postgresql://USER@HOST/DB.",
        metavar="ADDRESS,...",
        scope="python",
    ),
    Setting(
        "client_program",
        NonEmptyStr,
        "Your program is the client, and takes JSON lines: see docs/databases.md.",
        metavar="COMMAND",
        scope="python",
    ),
    Setting(
        "concurrency",
        int | NonEmptyStr,
        "Number of workers: 10, or 2n for two per node.",
        str(_SPEC.concurrency),
    ),
    Setting(
        "rate", Amount, "Operations per second; 0: no limit.", _SPEC.rate_hz, field="rate_hz"
    ),
    Setting(
        "time_limit",
        Seconds,
        "Length of the test in seconds.",
        _SPEC.time_limit_s,
        field="time_limit_s",
    ),
    Setting("nemesis", NonEmptyStr, "Faults, separated by commas; or all; or none.", "none"),
    Setting(
        "nemesis_interval",
        Seconds,
        "Mean seconds between faults. Default: 5 election timeouts.",
        field="nemesis_interval_s",
    ),
    Setting(
        "faults",
        NonEmptyStr,
        "Inject faults at fixed times: a file, or a schedule that comes with splitbrain.",
        metavar="FILE",
    ),
    Setting(
        "skip_unsupported",
        bool,
        "Leave out faults of --faults that are not possible here.",
        False,
    ),
    Setting(
        "operations",
        NonEmptyStr,
        "Clients do what this file says, or a run's history.jsonl, in place of random operations.",
        metavar="FILE",
        scope="python",
    ),
    Setting("seed", int, "Seed of all randomness. Default: drawn and printed.", scope="python"),
    Setting("bugs", StrTuple, "Switch on a seeded bug.", (), "--bug"),
    Setting(
        "checks",
        StrTuple,
        "Final checks: replicas, or none. Default: all that the system supports.",
        (),
        "--check",
        scope="run",
    ),
    Setting(
        "stop_on_anomaly",
        bool,
        "Check registers while they are used, and end the run at the first violation.",
        False,
        scope="run",
    ),
    Setting(
        "level",
        NonEmptyStr,
        "Judge transactions by this isolation level. Default: the one that the system promises.",
        scope="run",
    ),
    Setting(
        "options",
        Mapping[str, NonEmptyStr | int | float | bool],
        "See splitbrain list options.",
        {},
        "--option",
        "NAME=VALUE",
    ),
    Setting("load", StrTuple, "Load a plug-in file.", (), metavar="FILE.py"),
)
SETTINGS: Mapping[str, Setting] = {setting.name: setting for setting in _ROWS}
DEFAULTS: Mapping[str, Any] = {setting.name: setting.default for setting in _ROWS}


def check_numbers(spec: TestSpec) -> None:
    """Refuse (RequestError) numbers out of range, and an empty list of nodes or one with duplicates."""
    for setting in _ROWS:
        value = getattr(spec, setting.field) if setting.field else None
        if value is not None:
            try:
                setting.convert(value)
            except ValueError as error:
                raise RequestError(f"{setting.flag} {value:g}: {error}") from error
    if spec.concurrency < 1:
        raise RequestError(f"--concurrency {spec.concurrency} must be at least 1")
    workers = 1 + max((operation.worker for operation in spec.operations), default=0)
    if workers > spec.concurrency:
        raise RequestError(
            f"--concurrency {spec.concurrency}, but worker {workers - 1} has an operation; "
            f"make it {workers}"
        )
    if not spec.nodes:
        raise RequestError("--nodes must be at least 1")
    if len(set(spec.nodes)) != len(spec.nodes):
        raise RequestError(f"a node is named twice: {', '.join(spec.nodes)}")


_TYPE_NAMES = {
    "array": "a list",
    "bool": "true or false",
    "float": "a number",
    "int": "a whole number",
    "object": "a table",
    "str": "a word",
}


def convert(value: Any, type_: Any) -> Any:
    """The value converted to that type.

    >>> from typing import Literal
    >>> convert("x", Literal["a", "b", "c"])
    Traceback (most recent call last):
    ValueError: expected a, b or c

    Raises:
        ValueError: it does not fit; the message is meant for the authors of files and tests.
    """
    try:
        return msgspec.convert(value, type_)
    except msgspec.ValidationError as error:
        message = str(error)
        if "enum value" in message:
            *others, last = get_args(type_)
            raise ValueError(f"expected {', '.join(others)} or {last}") from error

    def name_types(match: re.Match[str]) -> str:
        return " or ".join(_TYPE_NAMES.get(name, name) for name in match[1].split(" | "))

    message = re.sub(r"`([a-z |]+)`", name_types, message)
    raise ValueError(message[:1].lower() + message[1:])


def duration_s(text: str) -> float:
    """Seconds of a duration.

    >>> duration_s("90s"), duration_s("20m"), duration_s("1h30m"), duration_s("1200")
    (90.0, 1200.0, 5400.0, 1200.0)

    Raises:
        RequestError: the text is not a duration.
    """
    parts = re.findall(r"(\d+(?:\.\d+)?)([smhd]?)", text)
    total = sum(float(number) * _UNITS_S[unit] for number, unit in parts)
    if "".join(number + unit for number, unit in parts) != text or total <= 0:
        raise RequestError(f"{text!r} is no duration; write it as 90s, 20m, 1h30m or 1200")
    return total


def duration_text(seconds: float) -> str:
    """A duration for people.

    >>> duration_text(4.24), duration_text(75), duration_text(5400), duration_text(59.7)
    ('4.2 s', '1 min 15 s', '1 h 30 min', '1 min 0 s')
    """
    if seconds < 59.5:
        return f"{seconds:.1f} s" if seconds < 10 else f"{seconds:.0f} s"
    minutes, rest_s = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest_s} s"
    return f"{minutes // 60} h {minutes % 60} min"


def size_bytes(text: str) -> int:
    """Bytes of a size.

    >>> size_bytes("2G"), size_bytes("500M"), size_bytes("1024")
    (2147483648, 524288000, 1024)

    Raises:
        RequestError: the text is not a size.
    """
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?([KMGT]?)i?B?", text.strip(), re.IGNORECASE)
    if match is None:
        raise RequestError(f"{text!r} is no size; write it as 500M, 2G or 1048576")
    return int(float(match[1]) * _UNITS_BYTES[match[2].upper()])


def size_text(byte_count: int) -> str:
    """A size for people.

    >>> size_text(999), size_text(2_147_483_648)
    ('999 bytes', '2.0 GiB')
    """
    if byte_count < 1024:
        return f"{byte_count} bytes"
    size = float(byte_count)
    for unit in ("KiB", "MiB", "GiB"):
        size /= 1024
        if size < 1024:
            return f"{size:.1f} {unit}"
    return f"{size / 1024:.1f} TiB"


def shard_of(text: str) -> tuple[int, int]:
    """Which shard it is, from 1, and how many there are.

    >>> shard_of("2/4")
    (2, 4)

    Raises:
        RequestError: the text is not a shard.
    """
    match = re.fullmatch(r"(\d{1,4})/(\d{1,4})", text, re.ASCII)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise RequestError(f"--shard {text!r}: write it as 1/4 ... 4/4")
    return int(match[1]), int(match[2])
