"""Decides which nodes of a test run a store, and which run a placement driver (PD) member.

With ``--option pd=beside`` (the default), every node runs a store. The first three nodes also run a
PD member in the same process; with fewer than three nodes, only the first one does. With
``pd=apart``, the last three nodes run only a PD member, so that a fault hits either a store or a
member. If the test specifies only a node count, these are three extra nodes named pd1, pd2 and pd3.

By default, workloads on raw keys use no placement driver, and have one region on all stores. If the
option ``pd`` is given, they use the same layout as transactional workloads.

    >>> options = {"pd": "apart"}
    >>> spec = TestSpec(workload="append", nodes=("n1", "n2", *MEMBERS), options=options)
    >>> stores_of(spec), members_of(spec)
    (('n1', 'n2'), ('pd1', 'pd2', 'pd3'))
    >>> members_of(TestSpec(workload="append", nodes=("n1", "n2", "n3", "n4")))
    ('n1', 'n2', 'n3')
"""

from __future__ import annotations

from typing import Literal

from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import site_of
from splitbrain.errors import RequestError, Unsupported
from splitbrain.systems.minitikv.options import PdOptions

ZONE = "zone"
"""The label by which PD spreads the replicas of a region over sites."""

MEMBERS = ("pd1", "pd2", "pd3")
"""The names of the nodes that run only a PD member."""


class RoleOptions(Options, owner="minitikv"):
    pd: Literal["beside", "apart"] | None = option(
        None,
        "Where the placement driver runs. With 'beside', each of its members shares a "
        "process with a store. With 'apart', the members run on three extra nodes named pd1, "
        "pd2 and pd3. Workloads without transactions use a placement driver only if this "
        "option is set.",
    )
    spares: int = option(
        0,
        "Number of stores that are kept as spares. Spares are taken from the end of the node "
        "list, and are not started until a fault adds them to the cluster.",
    )


def has_pd(spec: TestSpec) -> bool:
    """Whether there is a placement driver.  Transactions always need one."""
    return spec.vocabulary == "txn" or RoleOptions.of(spec).pd is not None


def has_pd_nodes(spec: TestSpec) -> bool:
    """Whether the PD members run on dedicated nodes."""
    return RoleOptions.of(spec).pd == "apart"


def check_roles(spec: TestSpec) -> None:
    """Reject invalid values of the options ``pd`` and ``spares``.

    Raises:
        RequestError: the option ``pd`` leaves no node for a store.
        Unsupported: there are spare stores, but no placement driver to use them.
    """
    if has_pd_nodes(spec) and len(spec.nodes) <= len(MEMBERS):
        raise RequestError(
            f"--option pd=apart reserves {len(MEMBERS)} nodes for the placement driver, but "
            f"the cluster has only {len(spec.nodes)} nodes, so none is left to store data. "
            f"Use at least {len(MEMBERS) + 1} nodes.",
            option="pd",
        )
    spares = spares_of(spec)
    if spares and not has_pd(spec):
        raise Unsupported(
            f"--option spares={len(spares)} requires a placement driver, but the workload "
            f"{spec.workload!r} runs without one by default. To start one, add --option "
            "pd=beside.",
            option="spares",
        )


def labels_of(spec: TestSpec, node: str) -> tuple[tuple[str, str], ...]:
    """Return the labels of a node and its clients, which are empty without a topology."""
    site = site_of(spec, node)
    return ((ZONE, site),) if site else ()


def stores_of(spec: TestSpec) -> tuple[str, ...]:
    return spec.nodes[: -len(MEMBERS)] if has_pd_nodes(spec) else spec.nodes


def spares_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the spare stores, which start only when a fault needs them.

    Raises:
        RequestError: the option ``spares`` is out of range.
    """
    stores, count = stores_of(spec), RoleOptions.of(spec).spares
    if not 0 <= count < len(stores):
        raise RequestError(
            f"invalid value {count!r} for option spares: expected fewer than the number of "
            f"stores ({len(stores)})",
            option="spares",
        )
    return stores[len(stores) - count :]


def replicas_of(spec: TestSpec, stores: int) -> int:
    """Return the number of replicas per region for a cluster that starts with ``stores`` stores.

    The default is three with a topology (one per site), and five otherwise. It is reduced if
    necessary to the largest odd number that does not exceed ``stores``.
    """
    default = min(3 if spec.topology else 5, stores - 1 + stores % 2)
    return int(PdOptions.of(spec, replicas=default).replicas)


def members_of(spec: TestSpec) -> tuple[str, ...]:
    """Return the nodes that run a PD member, assuming that there is a placement driver."""
    if has_pd_nodes(spec):
        return spec.nodes[-len(MEMBERS) :]
    return spec.nodes[: 3 if len(spec.nodes) >= 3 else 1]
