"""The settings of a test, each with its name, type, range, default and help text.

This table defines the flags of ``splitbrain run``, the keys of drill and experiment files, the
arguments of the pytest marker, and the validation of a spec:

>>> setting = SETTINGS["time_limit"]
>>> setting.key, setting.flag, setting.default
('time-limit', '--time-limit', 60.0)
>>> setting.convert(0)
Traceback (most recent call last):
ValueError: expected a number > 0.0

To add a setting, add a row here and read its value in ``runner.specify.make_spec``. The functions
at the end of this module parse and format durations, sizes and shards for other commands.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta

from splitbrain.contracts.durations import duration_as_number, parse_duration
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError

LARGEST = 1e18
"""The upper bound of numeric settings. It excludes infinity, which TOML and Python can express."""

NonEmptyStr = Annotated[str, Meta(min_length=1)]
StrTuple = tuple[NonEmptyStr, ...]
Amount = Annotated[float, Meta(ge=0, le=LARGEST)]
Seconds = Annotated[float, Meta(gt=0, le=LARGEST)]

_UNITS_BYTES = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_SPEC = TestSpec(workload="")


class RunSetting(msgspec.Struct, frozen=True):
    """One setting of a test.

    Attributes:
        name: the name in Python.
        type: the type and range of the value. A tuple is a list in files, and a repeatable flag on
            the command line.
        help: the text in ``splitbrain run --help``.
        default: the default value.
        flag: the command-line flag. Defaults to ``--`` followed by ``key``.
        metavar: the placeholder for the value in the help. Defaults to the name of the type.
        field: the TestSpec field that stores the value unchanged, if any.
        scope: where the setting is accepted. ``run`` means only ``splitbrain run``, ``python`` adds
            the pytest marker, and ``files`` also adds drills and experiments.
        default_text: describes a default that depends on the test, for the help.
    """

    name: str
    type: Any
    help: str = ""
    default: Any = None
    flag: str = ""
    metavar: str = ""
    field: str = ""
    scope: Literal["run", "python", "files"] = "files"
    default_text: str = ""

    def __post_init__(self) -> None:
        if not self.flag:
            msgspec.structs.force_setattr(self, "flag", f"--{self.key}")

    @property
    def key(self) -> str:
        """The setting's name in drill and experiment files."""
        return self.name.replace("_", "-")

    def convert(self, value: Any) -> Any:
        """Convert a value to the setting's type, or raise ValueError."""
        return convert(value, self.type)


_ROWS = (
    RunSetting("workload", NonEmptyStr),
    RunSetting(
        "system",
        NonEmptyStr,
        "System under test, such as minitikv, etcd or postgres (see 'splitbrain list systems').",
        _SPEC.system,
        metavar="NAME",
        default_text=f"the system for the URL scheme of --endpoints, otherwise {_SPEC.system}",
    ),
    RunSetting(
        "on",
        NonEmptyStr,
        "Where the nodes run: sim (deterministic simulation), local (processes), "
        "netns (processes in network namespaces), docker (containers), ssh (remote hosts) or "
        "kubernetes (existing pods).",
        _SPEC.substrate,
        metavar="SUBSTRATE",
        default_text="local, or netns or sim if the test's faults require it",
    ),
    RunSetting(
        "nodes",
        Annotated[int, Meta(ge=1, le=100_000)],
        "Number of nodes, from 1 to 100000.",
        len(_SPEC.nodes),
        metavar="N",
    ),
    RunSetting(
        "topology",
        NonEmptyStr,
        "Spread the nodes over three sites with latency between them. Requires --on sim or --on "
        "local. Default: one site.",
        metavar="3dc",
    ),
    RunSetting(
        "hosts",
        StrTuple,
        "With --on ssh, run a node on this host, given as [user@]host[:port]. Repeat for "
        "each node.",
        (),
        "--node",
        "HOST",
        scope="run",
    ),
    RunSetting(
        "hosts_file",
        NonEmptyStr,
        "With --on ssh, run a node on each host in this file (one per line). Default: none.",
        None,
        "--hosts",
        "FILE",
        scope="run",
    ),
    RunSetting(
        "own",
        bool,
        "With --on ssh, confirm that splitbrain may inject faults on the hosts.",
        False,
        "--yes-i-own-these-hosts",
        scope="run",
    ),
    RunSetting(
        "compose",
        NonEmptyStr,
        "Use the services of a Compose project as nodes. A file gives each run a private copy. A "
        "name selects a running project, whose faults are undone afterwards. Default: start new nodes.",
        metavar="FILE|NAME",
        scope="run",
    ),
    RunSetting(
        "containers",
        StrTuple,
        "With --on docker, use this existing container as a node. Repeat for each node.",
        (),
        flag="--container",
        metavar="NAME",
        scope="run",
    ),
    RunSetting(
        "context",
        NonEmptyStr,
        "With --on kubernetes, the context in your kubeconfig, or in-cluster inside a pod. "
        "Default: the current context, which you must confirm on a terminal.",
        metavar="NAME",
    ),
    RunSetting(
        "namespace",
        NonEmptyStr,
        "With --on kubernetes, the namespace of the database's pods. Default: none.",
        metavar="NAME",
    ),
    RunSetting(
        "selector",
        NonEmptyStr,
        "With --on kubernetes, use the pods with these labels as nodes, such as app=postgres. "
        "Default: none.",
        metavar="LABELS",
    ),
    RunSetting(
        "statefulset",
        NonEmptyStr,
        "With --on kubernetes, use the pods of this StatefulSet as nodes. Default: none.",
        metavar="NAME",
    ),
    RunSetting(
        "endpoints",
        NonEmptyStr,
        "Test an existing cluster at these addresses, such as HOST:PORT for TiKV or "
        "postgresql://USER@HOST/DB. Default: start a new cluster.",
        metavar="ADDRESS,...",
    ),
    RunSetting(
        "client_program",
        NonEmptyStr,
        "Use this program as the client. It exchanges JSON lines with splitbrain; see "
        "docs/reference/client-programs.md. Default: the system's own client.",
        metavar="COMMAND",
        scope="python",
    ),
    RunSetting(
        "concurrency",
        int | NonEmptyStr,
        "Number of concurrent clients: a number such as 10, or a multiple of the node count "
        "such as 2n.",
        str(_SPEC.concurrency),
        metavar="N",
    ),
    RunSetting(
        "rate",
        Amount,
        "Operations per second across all clients (0: no limit).",
        _SPEC.rate_hz,
        metavar="N",
        field="rate_hz",
    ),
    RunSetting(
        "time_limit",
        Seconds,
        "How long each run performs operations and injects faults, in seconds or as a "
        "duration such as 30m or 8h. Must be greater than 0.",
        _SPEC.time_limit_s,
        metavar="SECONDS",
        field="time_limit_s",
        default_text=f"{_SPEC.time_limit_s:g}, raised on Kubernetes so that each fault occurs",
    ),
    RunSetting(
        "nemesis",
        NonEmptyStr,
        "Faults to inject at random, such as partition,kill (see 'splitbrain list faults'). "
        "The values 'all' and 'none' are also accepted.",
        "none",
        metavar="FAULT,...",
    ),
    RunSetting(
        "nemesis_interval",
        Seconds,
        "Mean time between faults, in seconds or as a duration such as 500ms.",
        metavar="SECONDS",
        field="nemesis_interval_s",
        default_text="5 times the system's election timeout",
    ),
    RunSetting(
        "sequences",
        StrTuple,
        "Play this fault sequence instead of random faults (see 'splitbrain list sequences'). "
        "Repeat the flag for several, or pass 'all' for every one that applies.",
        (),
        "--sequence",
        "NAME",
    ),
    RunSetting(
        "faults",
        NonEmptyStr,
        "Inject faults at fixed times, from a JSON Lines file or a bundled schedule. If there is "
        "no such file, fault names are accepted as for --nemesis. Default: none.",
        metavar="FILE",
    ),
    RunSetting(
        "skip_unsupported",
        bool,
        "Skip the faults in --faults that this test does not support, instead of exiting "
        "with an error.",
        False,
    ),
    RunSetting(
        "operations",
        NonEmptyStr,
        "Read the operations that clients perform from this JSON Lines file, such as the "
        "history.jsonl of an earlier run. Default: random operations.",
        metavar="FILE",
        scope="python",
    ),
    RunSetting(
        "seed",
        int,
        "Random seed, any integer. Default: chosen at random and printed.",
        metavar="N",
        scope="python",
    ),
    RunSetting(
        "bugs",
        StrTuple,
        "Enable a seeded bug (see 'splitbrain list bugs'). Can be repeated. Default: none.",
        (),
        "--bug",
        "NAME",
    ),
    RunSetting(
        "checks",
        StrTuple,
        "Additional check to run at the end of the test: replicas (verify that all replicas "
        "hold the same data) or none. Can be repeated. Default: every check that the system "
        "supports.",
        (),
        "--check",
        "NAME",
        scope="run",
    ),
    RunSetting(
        "stop_on_anomaly",
        bool,
        "Check the history during the run, and stop at the first violation.",
        False,
        scope="run",
    ),
    RunSetting(
        "level",
        NonEmptyStr,
        "Isolation level to check transactions against, such as read-committed, "
        "snapshot-isolation or serializable. Default: the level that the system guarantees.",
        metavar="LEVEL",
        scope="run",
    ),
    RunSetting(
        "options",
        Mapping[str, NonEmptyStr | int | float | bool],
        "Set an option of the workload, system, faults or environment (see 'splitbrain list "
        "options'). Can be repeated.",
        {},
        "--option",
        "NAME=VALUE",
    ),
    RunSetting(
        "load",
        StrTuple,
        "Load a Python plugin or a TOML system file. Can be repeated.",
        (),
        metavar="FILE",
    ),
)
SETTINGS: Mapping[str, RunSetting] = {setting.name: setting for setting in _ROWS}
DEFAULTS: Mapping[str, Any] = {setting.name: setting.default for setting in _ROWS}


def check_numbers(spec: TestSpec) -> None:
    """Raise RequestError for a number out of range, or an empty or duplicated list of nodes."""
    for setting in _ROWS:
        value = getattr(spec, setting.field) if setting.field else None
        if value is not None:
            try:
                setting.convert(value)
            except ValueError as error:
                raise RequestError(
                    f"invalid value {value:g} for {setting.flag}: {error}",
                    setting=setting.flag.removeprefix("--"),
                ) from error
    if spec.concurrency < 1:
        raise RequestError(
            f"invalid value {spec.concurrency} for --concurrency: expected at least 1",
            setting="concurrency",
        )
    workers = 1 + max((operation.worker for operation in spec.operations), default=0)
    if workers > spec.concurrency:
        raise RequestError(
            f"--concurrency {spec.concurrency} is too low, because the --operations script "
            f"needs {workers} workers (numbered 0 to {workers - 1}); raise --concurrency to "
            f"{workers}",
            setting="concurrency",
        )
    if not spec.nodes:
        raise RequestError("invalid value 0 for --nodes: expected at least 1", setting="nodes")
    if len(set(spec.nodes)) != len(spec.nodes):
        raise RequestError(
            f"duplicate node name in {', '.join(spec.nodes)}; each node needs a different name"
        )


_TYPE_NAMES = {
    "array": "a list",
    "bool": "true or false",
    "float": "a number",
    "int": "an integer",
    "object": "a table",
    "str": "a string",
}


def convert(value: Any, type_: Any) -> Any:
    """Convert a value to the given type.

    >>> from typing import Literal
    >>> convert("x", Literal["a", "b", "c"])
    Traceback (most recent call last):
    ValueError: expected a, b or c

    Raises:
        ValueError: the value does not match the type. The message is suitable for users.
    """
    if type_ == Seconds:
        value = duration_as_number(value)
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
    """Parse a duration into seconds.

    >>> duration_s("90s"), duration_s("20m"), duration_s("1h30m"), duration_s("1200")
    (90.0, 1200.0, 5400.0, 1200.0)

    Raises:
        RequestError: the text is not a duration.
    """
    with suppress(ValueError):
        seconds = parse_duration(text)
        if seconds > 0:
            return seconds
    raise RequestError(
        f"invalid duration {text!r}: expected a positive value such as 90s, 20m, 1h30m or 1200"
    )


def duration_text(seconds: float) -> str:
    """Format a duration for display.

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
    """Parse a size into bytes.

    >>> size_bytes("2G"), size_bytes("500M"), size_bytes("1024")
    (2147483648, 524288000, 1024)

    Raises:
        RequestError: the text is not a size.
    """
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?([KMGT]?)i?B?", text.strip(), re.IGNORECASE)
    if match is None:
        raise RequestError(
            f"invalid size {text!r}: expected a value such as 500M, 2G or 1048576"
        )
    return int(float(match[1]) * _UNITS_BYTES[match[2].upper()])


def size_text(byte_count: int) -> str:
    """Format a size for display.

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


def shard_of(text: str, flag: str = "--shard") -> tuple[int, int]:
    """Parse ``I/N`` into the shard's number, starting at 1, and the number of shards.

    >>> shard_of("2/4")
    (2, 4)

    Raises:
        RequestError: the text is not a shard.
    """
    match = re.fullmatch(r"(\d{1,4})/(\d{1,4})", text, re.ASCII)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise RequestError(
            f"invalid value {text!r} for {flag}: expected I/N with I from 1 to N, such as 2/4"
        )
    return int(match[1]), int(match[2])
