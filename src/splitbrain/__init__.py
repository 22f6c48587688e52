"""Jepsen-style testing of distributed systems in Python.

splitbrain runs a workload against a cluster while it injects faults, records every operation, and
checks the history against the system's consistency guarantees.

This module, ``splitbrain.generators`` and ``splitbrain.protocols`` are the public API (see
docs/reference/api.md). Names are imported on first use, because every minitikv node process also
imports this package.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from splitbrain import protocols
    from splitbrain.checkers.budget import Budget
    from splitbrain.checkers.linearizable.checker import LinearizableChecker
    from splitbrain.checkers.linearizable.sequential_object import ANY, SequentialObject
    from splitbrain.checkers.scope import checker_scope
    from splitbrain.checkers.statement import Note, Statement
    from splitbrain.checkers.transactions.evidence import Footprint
    from splitbrain.checkers.verdict import Anomaly, Checker, Observation, Result, Step
    from splitbrain.contracts.clients import DriverOptions, proxied
    from splitbrain.contracts.declarations import Driver, FaultModel, Server, Timeouts
    from splitbrain.contracts.deployment import Deployment
    from splitbrain.contracts.evidence import Evidence
    from splitbrain.contracts.fault import Fault, Injection, Limit, Proof, Shape
    from splitbrain.contracts.fault_wording import FaultWording
    from splitbrain.contracts.objects import ObjectPage, StoredObject
    from splitbrain.contracts.option import Options, option
    from splitbrain.contracts.revisions import report_revision
    from splitbrain.contracts.routine import maintenance, operation
    from splitbrain.contracts.spec import TestSpec
    from splitbrain.contracts.system import SystemUnderTest, op_timeout_of
    from splitbrain.contracts.test import RunContext
    from splitbrain.contracts.testbed import Links, Node, Program, Testbed
    from splitbrain.contracts.variation import OnlyIf, Variations
    from splitbrain.contracts.watch import Compacted, WatchBatch, WatchEvent, WatchStart
    from splitbrain.contracts.workload import Taken, Txn, TxnOptions, Workload
    from splitbrain.env.assertions import always, sometimes
    from splitbrain.env.coverage import Agreement, CoveragePoint
    from splitbrain.env.grpc_channels import Grpc
    from splitbrain.env.install_hints import install_hint
    from splitbrain.env.random import Stream
    from splitbrain.env.tasks import end_tasks
    from splitbrain.env.threads import CallThread
    from splitbrain.errors import (
        CannotError,
        Definite,
        HarnessError,
        HostError,
        NotInstalled,
        RequestError,
        Undecodable,
        Undetermined,
        Unsupported,
    )
    from splitbrain.history.history import History
    from splitbrain.history.op import Op
    from splitbrain.nemesis.base import FaultInjector
    from splitbrain.nemesis.custom import fault
    from splitbrain.nemesis.ledger import Harm
    from splitbrain.nemesis.sequences.definition import sequence
    from splitbrain.nemesis.sequences.play import Play
    from splitbrain.runner.catalog import bundled
    from splitbrain.runner.checking.check import check
    from splitbrain.runner.request import run
    from splitbrain.runner.result import RunResult
    from splitbrain.skeletons import stand_in
    from splitbrain.substrates.addresses import split_address
    from splitbrain.sweeps.attempts.handle import Sweep
    from splitbrain.systems.clients import outcome
    from splitbrain.systems.common.options import may_have_fault, reads_own_node
    from splitbrain.systems.common.sessions import (
        GO_DURATION_UNITS,
        OTHER_VERSION,
        QUERY_TIMEOUT_S,
        encode_value,
        undetermined_after_retry,
    )
    from splitbrain.systems.endpoints import Endpoint
    from splitbrain.systems.installation import Installation
    from splitbrain.systems.read_back import Setting
    from splitbrain.systems.sessions import Versioned, decode_value
    from splitbrain.systems.sql.database import SqlDatabase
    from splitbrain.systems.sql.deployment import SqlDeployment
    from splitbrain.systems.sql.table import Dialect
    from splitbrain.systems.stack.definition import Service, Stack
    from splitbrain.systems.standard_options import StandardOptions
    from splitbrain.systems.together import together
    from splitbrain.workloads.clients import KvClient
    from splitbrain.workloads.kv import kv_ops

__version__ = "0.3.0"

__all__ = [
    "ANY",
    "GO_DURATION_UNITS",
    "OTHER_VERSION",
    "QUERY_TIMEOUT_S",
    "Agreement",
    "Anomaly",
    "Budget",
    "CallThread",
    "CannotError",
    "Checker",
    "Compacted",
    "CoveragePoint",
    "Definite",
    "Deployment",
    "Dialect",
    "Driver",
    "DriverOptions",
    "Endpoint",
    "Evidence",
    "Fault",
    "FaultInjector",
    "FaultModel",
    "FaultWording",
    "Footprint",
    "Grpc",
    "Harm",
    "HarnessError",
    "History",
    "HostError",
    "Injection",
    "Installation",
    "KvClient",
    "Limit",
    "LinearizableChecker",
    "Links",
    "Node",
    "NotInstalled",
    "Note",
    "ObjectPage",
    "Observation",
    "OnlyIf",
    "Op",
    "Options",
    "Play",
    "Program",
    "Proof",
    "RequestError",
    "Result",
    "RunContext",
    "RunResult",
    "SequentialObject",
    "Server",
    "Service",
    "Setting",
    "Shape",
    "SqlDatabase",
    "SqlDeployment",
    "Stack",
    "StandardOptions",
    "Statement",
    "Step",
    "StoredObject",
    "Stream",
    "Sweep",
    "SystemUnderTest",
    "Taken",
    "TestSpec",
    "Testbed",
    "Timeouts",
    "Txn",
    "TxnOptions",
    "Undecodable",
    "Undetermined",
    "Unsupported",
    "Variations",
    "Versioned",
    "WatchBatch",
    "WatchEvent",
    "WatchStart",
    "Workload",
    "__version__",
    "always",
    "bundled",
    "check",
    "checker_scope",
    "decode_value",
    "encode_value",
    "end_tasks",
    "fault",
    "install_hint",
    "kv_ops",
    "maintenance",
    "may_have_fault",
    "op_timeout_of",
    "operation",
    "option",
    "outcome",
    "protocols",
    "proxied",
    "reads_own_node",
    "report_revision",
    "run",
    "sequence",
    "sometimes",
    "split_address",
    "stand_in",
    "together",
    "undetermined_after_retry",
]

_HOMES = {
    "ANY": "splitbrain.checkers.linearizable.sequential_object",
    "Agreement": "splitbrain.env.coverage",
    "Anomaly": "splitbrain.checkers.verdict",
    "Budget": "splitbrain.checkers.budget",
    "CallThread": "splitbrain.env.threads",
    "CannotError": "splitbrain.errors",
    "Checker": "splitbrain.checkers.verdict",
    "Compacted": "splitbrain.contracts.watch",
    "CoveragePoint": "splitbrain.env.coverage",
    "Definite": "splitbrain.errors",
    "Deployment": "splitbrain.contracts.deployment",
    "Dialect": "splitbrain.systems.sql.table",
    "Driver": "splitbrain.contracts.declarations",
    "DriverOptions": "splitbrain.contracts.clients",
    "Endpoint": "splitbrain.systems.endpoints",
    "Evidence": "splitbrain.contracts.evidence",
    "Fault": "splitbrain.contracts.fault",
    "FaultInjector": "splitbrain.nemesis.base",
    "FaultModel": "splitbrain.contracts.declarations",
    "FaultWording": "splitbrain.contracts.fault_wording",
    "Footprint": "splitbrain.checkers.transactions.evidence",
    "GO_DURATION_UNITS": "splitbrain.systems.common.sessions",
    "Grpc": "splitbrain.env.grpc_channels",
    "Harm": "splitbrain.nemesis.ledger",
    "HarnessError": "splitbrain.errors",
    "History": "splitbrain.history.history",
    "HostError": "splitbrain.errors",
    "Injection": "splitbrain.contracts.fault",
    "Installation": "splitbrain.systems.installation",
    "KvClient": "splitbrain.workloads.clients",
    "Limit": "splitbrain.contracts.fault",
    "LinearizableChecker": "splitbrain.checkers.linearizable.checker",
    "Links": "splitbrain.contracts.testbed",
    "Node": "splitbrain.contracts.testbed",
    "NotInstalled": "splitbrain.errors",
    "OTHER_VERSION": "splitbrain.systems.common.sessions",
    "ObjectPage": "splitbrain.contracts.objects",
    "Note": "splitbrain.checkers.statement",
    "Statement": "splitbrain.checkers.statement",
    "Observation": "splitbrain.checkers.verdict",
    "OnlyIf": "splitbrain.contracts.variation",
    "Op": "splitbrain.history.op",
    "Options": "splitbrain.contracts.option",
    "Play": "splitbrain.nemesis.sequences.play",
    "Program": "splitbrain.contracts.testbed",
    "Proof": "splitbrain.contracts.fault",
    "QUERY_TIMEOUT_S": "splitbrain.systems.common.sessions",
    "RequestError": "splitbrain.errors",
    "Result": "splitbrain.checkers.verdict",
    "RunContext": "splitbrain.contracts.test",
    "RunResult": "splitbrain.runner.result",
    "SequentialObject": "splitbrain.checkers.linearizable.sequential_object",
    "Server": "splitbrain.contracts.declarations",
    "Service": "splitbrain.systems.stack.definition",
    "Setting": "splitbrain.systems.read_back",
    "Shape": "splitbrain.contracts.fault",
    "SqlDatabase": "splitbrain.systems.sql.database",
    "SqlDeployment": "splitbrain.systems.sql.deployment",
    "Stack": "splitbrain.systems.stack.definition",
    "StandardOptions": "splitbrain.systems.standard_options",
    "Step": "splitbrain.checkers.verdict",
    "StoredObject": "splitbrain.contracts.objects",
    "Stream": "splitbrain.env.random",
    "Sweep": "splitbrain.sweeps.attempts.handle",
    "SystemUnderTest": "splitbrain.contracts.system",
    "Taken": "splitbrain.contracts.workload",
    "TestSpec": "splitbrain.contracts.spec",
    "Testbed": "splitbrain.contracts.testbed",
    "Timeouts": "splitbrain.contracts.declarations",
    "Txn": "splitbrain.contracts.workload",
    "TxnOptions": "splitbrain.contracts.workload",
    "Undecodable": "splitbrain.errors",
    "Undetermined": "splitbrain.errors",
    "Unsupported": "splitbrain.errors",
    "Variations": "splitbrain.contracts.variation",
    "Versioned": "splitbrain.systems.sessions",
    "WatchBatch": "splitbrain.contracts.watch",
    "WatchEvent": "splitbrain.contracts.watch",
    "WatchStart": "splitbrain.contracts.watch",
    "Workload": "splitbrain.contracts.workload",
    "always": "splitbrain.env.assertions",
    "bundled": "splitbrain.runner.catalog",
    "check": "splitbrain.runner.checking.check",
    "checker_scope": "splitbrain.checkers.scope",
    "decode_value": "splitbrain.systems.sessions",
    "encode_value": "splitbrain.systems.common.sessions",
    "end_tasks": "splitbrain.env.tasks",
    "fault": "splitbrain.nemesis.custom",
    "install_hint": "splitbrain.env.install_hints",
    "kv_ops": "splitbrain.workloads.kv",
    "maintenance": "splitbrain.contracts.routine",
    "may_have_fault": "splitbrain.systems.common.options",
    "op_timeout_of": "splitbrain.contracts.system",
    "operation": "splitbrain.contracts.routine",
    "option": "splitbrain.contracts.option",
    "outcome": "splitbrain.systems.clients",
    "protocols": "splitbrain",
    "proxied": "splitbrain.contracts.clients",
    "reads_own_node": "splitbrain.systems.common.options",
    "report_revision": "splitbrain.contracts.revisions",
    "run": "splitbrain.runner.request",
    "sequence": "splitbrain.nemesis.sequences.definition",
    "sometimes": "splitbrain.env.assertions",
    "split_address": "splitbrain.substrates.addresses",
    "stand_in": "splitbrain.skeletons",
    "together": "splitbrain.systems.together",
    "undetermined_after_retry": "splitbrain.systems.common.sessions",
}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'splitbrain' has no attribute {name!r}")
    if _HOMES[name] == __name__:  # a submodule
        return import_module(f"{__name__}.{name}")
    value = getattr(__import__(_HOMES[name], fromlist=[name]), name)
    if name in ("always", "sometimes"):  # services call these in their inner loops
        globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
