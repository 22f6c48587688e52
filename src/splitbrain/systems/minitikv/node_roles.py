"""Which of a test's nodes are stores, and which have a member of the placement driver.

``--option pd=beside`` (the default): all nodes are stores, and the first three of them have a member in
the same process, or the first one if there are fewer.  ``pd=apart``: the last three nodes have a member
and nothing else, so that a fault hits either a store or a member.  If a test gives only the number of
its nodes, these are called pd1, pd2 and pd3, and come in addition to that number.

Workloads on raw keys have no placement driver, and one region on all stores, unless the option ``pd``
is given: then they have the same as transactions.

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
"""Names of the nodes that have only a member."""


class RoleOptions(Options, owner="minitikv"):
    pd: Literal["beside", "apart"] | None = option(
        None,
        "Where the placement driver runs: beside the first stores, or apart on the nodes pd1, pd2 "
        "and pd3. Workloads on raw keys have a placement driver only if this option is given.",
    )
    spares: int = option(
        0, "Number of stores, the last of --nodes, that start only when a fault adds them."
    )


def has_pd(spec: TestSpec) -> bool:
    """Whether there is a placement driver.  Transactions always need one."""
    return spec.vocabulary == "txn" or RoleOptions.of(spec).pd is not None


def has_pd_nodes(spec: TestSpec) -> bool:
    """Whether the members of the placement driver have nodes of their own."""
    return RoleOptions.of(spec).pd == "apart"


def check_roles(spec: TestSpec) -> None:
    """Refuse impossible values of ``pd`` and ``spares``.

    Raises:
        RequestError: the option ``pd`` leaves no node for a store.
        Unsupported: spare stores without a placement driver that could use them.
    """
    if has_pd_nodes(spec) and len(spec.nodes) <= len(MEMBERS):
        raise RequestError(
            f"option pd=apart takes the last {len(MEMBERS)} of {len(spec.nodes)} nodes; name more"
        )
    spares = spares_of(spec)
    if spares and not has_pd(spec):
        raise Unsupported(
            f"option spares={len(spares)}: minitikv under the workload {spec.workload!r} has no "
            "placement driver by default; give it one by --option pd=beside"
        )


def labels_of(spec: TestSpec, node: str) -> tuple[tuple[str, str], ...]:
    """The labels of a node, and of clients beside it; none without a topology."""
    site = site_of(spec, node)
    return ((ZONE, site),) if site else ()


def stores_of(spec: TestSpec) -> tuple[str, ...]:
    return spec.nodes[: -len(MEMBERS)] if has_pd_nodes(spec) else spec.nodes


def spares_of(spec: TestSpec) -> tuple[str, ...]:
    """The last stores, which do not start before a fault needs them.

    Raises:
        RequestError: the option ``spares`` is out of range.
    """
    stores, count = stores_of(spec), RoleOptions.of(spec).spares
    if not 0 <= count < len(stores):
        raise RequestError(
            f"option spares={count!r} must be a number below {len(stores)}, the number of "
            "stores"
        )
    return stores[len(stores) - count :]


def replicas_of(spec: TestSpec, stores: int) -> int:
    """How many replicas each region has if the cluster starts with that many stores.

    By default there is one in each of three sites, or else five, but always an odd number that is not
    larger than ``stores``.
    """
    default = min(3 if spec.topology else 5, stores - 1 + stores % 2)
    return int(PdOptions.of(spec, replicas=default).replicas)


def members_of(spec: TestSpec) -> tuple[str, ...]:
    """The nodes that have a member, if there is a placement driver."""
    if has_pd_nodes(spec):
        return spec.nodes[-len(MEMBERS) :]
    return spec.nodes[: 3 if len(spec.nodes) >= 3 else 1]
