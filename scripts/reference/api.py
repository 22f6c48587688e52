"""The Python API reference, generated from the docstrings of the public names."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from enum import Enum
from functools import cached_property
from importlib import import_module
from itertools import pairwise
from typing import Any, Protocol

import splitbrain
import splitbrain.cluster
from scripts.reference.markdown import (
    code_list,
    docstring,
    documented_attributes,
    fenced,
    inline,
    signature,
    table,
)
from splitbrain.contracts.deployment import PROTOCOLS

INTRODUCTION = """
The public API consists of the modules `splitbrain`, [`splitbrain.generators`](generators.md),
[`splitbrain.protocols`](#deployment-protocols) and minitikv's client,
[`splitbrain.cluster`](../minitikv/api.md).
All other modules are internal. For examples, see
[Using splitbrain from Python](../reference/python.md), [Plugins](../guides/plugins.md) and
[Systems](systems.md). `splitbrain.__version__` is the installed version.

The names that most plugins and tests need are described in full. The others have a summary, and
Python's `help` prints their complete documentation, as in `help(splitbrain.FaultInjector)`.
"""
MINITIKV_INTRODUCTION = """
The module `splitbrain.cluster` is part of the [public API](../reference/api.md). For examples, see
[The minitikv client](client.md). Python's `help` describes each attribute and member, as in
`help(splitbrain.cluster.ClientOptions)`.

For a real TiKV, set `ClientOptions.trust_refusals` to False. Otherwise the client assumes that a write
was not applied after a StaleCommand or RegionNotFound error, which holds for minitikv.
"""
TOPICS = {
    "Running and checking": "run check RunResult TestSpec",
    "Errors": "RequestError CannotError Unsupported NotInstalled HostError HarnessError "
    "install_hint",
    "Systems": "SystemUnderTest Deployment Server Driver Timeouts FaultModel Fault Limit "
    "Variations OnlyIf stand_in",
    "Deployment protocols": "protocols",
    "Options and server settings": "StandardOptions reads_own_node may_have_fault Evidence "
    "op_timeout_of "
    "Setting GO_DURATION_UNITS QUERY_TIMEOUT_S",
    "Nodes and servers": "Program together Node Links Testbed Installation Endpoint split_address",
    "SQL databases": "SqlDatabase SqlDeployment Dialect",
    "Stacks": "Stack Sweep Service",
    "Routine operations": "operation maintenance",
    "Clients": "Definite Undetermined Undecodable Taken outcome undetermined_after_retry "
    "Versioned OTHER_VERSION DriverOptions proxied encode_value decode_value CallThread Grpc end_tasks",
    "Transactions": "Txn TxnOptions Footprint",
    "Assertions": "always sometimes",
    "Watches and revisions": "WatchStart WatchEvent WatchBatch Compacted report_revision",
    "Object stores": "StoredObject ObjectPage",
    "Workloads": "Workload KvClient kv_ops bundled Options option",
    "Checkers": (
        "Checker checker_scope History Op Result Statement Note Anomaly Step Observation Budget"
    ),
    "Models": "SequentialObject ANY LinearizableChecker",
    "Faults": "fault FaultInjector FaultWording RunContext Injection Proof Shape Harm Stream",
    "Fault sequences": "sequence Play",
    "Simulation": "CoveragePoint Agreement",
}
DETAILED = (
    "run check RunResult Server Driver FaultModel protocols Program "
    "SqlDatabase Dialect Stack Sweep Service Definite Undecodable Taken outcome "
    "undetermined_after_retry Versioned proxied report_revision Workload fault FaultWording Play "
    "StandardOptions FaultInjector SequentialObject Variations Anomaly Result maintenance"
)
"""The names whose whole docstring is shown, because most plugins or correct verdicts need it.

``SystemUnderTest`` and ``Deployment`` have their own page, systems.md.
"""
UNLISTED = "__version__"
"""The public names without a section."""


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    topics = {
        topic: {name: getattr(splitbrain, name) for name in names.split()}
        for topic, names in TOPICS.items()
    }
    if missing := set(splitbrain.__all__).difference(UNLISTED.split(), *topics.values()):
        raise ValueError(f"add these public names to TOPICS: {', '.join(sorted(missing))}")
    yield from ("# Python API", INTRODUCTION)
    for topic, values in topics.items():
        yield f"## {topic}"
        for name, value in values.items():
            yield f"### {name}"
            yield from _section(name, value)


def minitikv_page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield from ("# API of the minitikv client", MINITIKV_INTRODUCTION)
    for name in splitbrain.cluster.__all__:
        yield f"## cluster.{name}"
        yield from _section(f"cluster.{name}", getattr(splitbrain.cluster, name))


def _section(name: str, value: Any) -> Iterator[str]:
    if type(value) in (str, float, dict):
        yield fenced("python", f"{name} = {value!r}")
        yield from docstring(_constant_docstring(name))
        return
    if inspect.isfunction(value) or _has_constructor(value):
        yield fenced("python", signature(name, value))
    if name in DETAILED.split():
        yield from _details(value)
    else:
        yield from _summary(value)


def _details(value: Any) -> Iterator[str]:
    yield from docstring(value.__doc__)
    if value is splitbrain.protocols:
        yield table(("Protocol", "Method", "Description"), _protocol_methods())
    elif inspect.isclass(value) and (members := list(_members(value))):
        yield table(
            ("Member", "Description"), ((f"`{label}`", text) for label, text in members)
        )


def _summary(value: Any) -> Iterator[str]:
    """Yield the first paragraph of the docstring, and the names that a class defines."""
    yield next(docstring(value.__doc__))
    if not inspect.isclass(value):
        return
    if issubclass(value, Enum):
        yield f"Values: {code_list(value.__members__)}."
        return
    if attributes := documented_attributes(value.__doc__):
        yield f"Attributes: {code_list(attributes)}."
    if members := [label for label, _ in _members(value) if label not in attributes]:
        yield f"Members: {code_list(members)}."


def _constant_docstring(name: str) -> str:
    """Return the string that follows a constant's definition, which Python does not keep."""
    module = ast.parse(inspect.getsource(import_module(splitbrain._HOMES[name])))
    for statement, following in pairwise(module.body):
        match statement, following:
            case ast.AnnAssign(ast.Name(target)), ast.Expr(ast.Constant(str(text))):
                if target == name:
                    return text
    raise ValueError(f"the public constant {name} needs an annotation and a docstring")


def _protocol_methods() -> Iterator[tuple[str, str, str]]:
    for protocol in PROTOCOLS:
        for name, method in vars(protocol).items():
            if name in protocol.__abstractmethods__:
                yield (
                    f"`{protocol.__name__}`",
                    f"`{_typed_signature(method)}`",
                    inline(method.__doc__),
                )


def _typed_signature(method: Any) -> str:
    annotations = dict(method.__annotations__)
    result = annotations.pop("return").replace("ReportedSetting", "Setting")
    # A code span in a table cannot contain a vertical bar.
    result = re.sub(r"\[(.*) \| None\]", r"[Optional[\1]]", result)
    parameters = ", ".join(f"{name}: {annotation}" for name, annotation in annotations.items())
    prefix = "async " if inspect.iscoroutinefunction(method) else ""
    return f"{prefix}{method.__name__}({parameters}) -> {result}"


def _has_constructor(value: Any) -> bool:
    """Return whether users call this class with arguments that its docstring may not list."""
    return (
        inspect.isclass(value) and "__init__" in vars(value) and Protocol not in value.__bases__
    )


def _members(cls: type) -> Iterator[tuple[str, str]]:
    """Yield the signature and description of each documented method and property."""
    for name, member in vars(cls).items():
        if isinstance(member, property | cached_property):
            label = name
        elif inspect.isfunction(member) or isinstance(member, classmethod | staticmethod):
            label = signature(name, getattr(cls, name))
        else:
            continue
        prose = [
            block for block in docstring(member.__doc__) if not block.startswith(("|", "```"))
        ]
        if prose and not name.startswith("_"):
            yield label, " ".join(prose).replace("\n", " ")
