"""Explains why a hunt leaves out a workload or a fault.

A reason does not repeat the name, so that the summary can list all names with one reason together.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from splitbrain.contracts.fault import BETWEEN_NODES, Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.routine import RoutineFault
from splitbrain.runner.catalog import Catalog, make_substrate, make_system, make_workload
from splitbrain.runner.faults import faults_of, why_unavailable
from splitbrain.runner.resolve import abilities_of

UNNAMED_WORKLOAD = "not named as an argument"
_UNNAMED_FAULT = "not named in --nemesis"


def missing_operations(spec: TestSpec, catalog: Catalog) -> str:
    """Return a reason if the system does not support the vocabulary of the workload, or ""."""
    vocabularies = make_system(spec, catalog).vocabularies
    if spec.workload in vocabularies:
        return ""
    workload = make_workload(replace(spec, vocabulary="", level=""), catalog)
    if {workload.vocabulary, workload.extension or workload.vocabulary} <= vocabularies:
        return ""
    return "the client does not support the required operations"


def left_out_faults(spec: TestSpec, used: Collection[str], catalog: Catalog) -> dict[str, str]:
    """Return a reason for each fault that is not ``used``. A group stands for its members."""
    system = make_system(spec, catalog)
    nemeses = faults_of(spec, system, catalog.families).nemeses
    model = system.faults(spec).kinds
    available, reasons = abilities_of(spec, system, make_substrate(spec, catalog), catalog)

    def reason_for(fault: type[FaultInjector]) -> str:
        is_promised = fault.name in system.faults(spec).also
        kinds = fault.kinds if is_promised else fault.kinds.intersection(model)
        if len(spec.nodes) == 1 and fault.kinds & BETWEEN_NODES:
            return "the system has only one node"
        if len(spec.nodes) == 1 and Fault.PAUSE in kinds:
            return "with only one node, only fault sequences inject it"
        if fault.kinds and not kinds:
            return f"not in the fault model of {spec.system}"
        if kinds and kinds.isdisjoint(available):
            return reasons[min(kinds)]
        missing = why_unavailable(fault, spec, system) or ""
        if missing and issubclass(fault, RoutineFault) and fault.undeclared_methods():
            return f"{spec.system} declares no such operation. See docs/reference/routine-operations.md"
        if spec.sequences:
            return missing or "not used by the sequences in --sequence"
        return missing or _UNNAMED_FAULT

    hidden = set(used)
    for name, fault in nemeses.items():
        members = {member.name for member in fault.members}
        if name in used or members.isdisjoint(used):
            hidden |= members
        else:  # only some members are used, so the others are listed by their own names
            hidden.add(name)
    return {name: reason_for(fault) for name, fault in nemeses.items() if name not in hidden}
