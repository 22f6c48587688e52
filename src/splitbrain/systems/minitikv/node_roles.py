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

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.topology import site_of
from splitbrain.errors import RequestError, Unsupported

ZONE = "zone"
"""The label by which PD spreads the replicas of a region over sites."""

MEMBERS = ("pd1", "pd2", "pd3")
"""Names of the nodes that have only a member."""

ROLE_OPTIONS = {
    "pd": "where the placement driver's members live: beside the first stores, or apart on "
    "nodes of their own (pd1, pd2, pd3); workloads on raw keys have one only if this is given",
    "spares": "stores, the last of --nodes, that start only for add-store and replace-store",
}
"""Options of the command line, with their help."""

_PD_PLACEMENTS = ("beside", "apart")


def has_pd_nodes(spec: TestSpec) -> bool:
    """Whether the members have nodes of their own.

    Raises:
        RequestError: the option ``pd`` has an unknown value.
    """
    placement = spec.options.get("pd", "beside")
    if placement not in _PD_PLACEMENTS:
        raise RequestError(f"option pd={placement!r} is neither beside nor apart")
    return placement == "apart"


def check_roles(spec: TestSpec) -> None:
    """Refuse impossible values of ``pd`` and ``spares``.

    Raises:
        RequestError: the option ``pd`` is malformed, or leaves no node for a store.
        Unsupported: spare stores without a placement driver that could use them.
    """
    if has_pd_nodes(spec) and len(spec.nodes) <= len(MEMBERS):
        raise RequestError(
            f"option pd=apart takes the last {len(MEMBERS)} of {len(spec.nodes)} nodes; name more"
        )
    spares = spares_of(spec)
    if spares and not spec.driven:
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
    stores, count = stores_of(spec), spec.options.get("spares", 0)
    if isinstance(count, bool) or not isinstance(count, int) or not 0 <= count < len(stores):
        raise RequestError(
            f"option spares={count!r} must be a number below {len(stores)}, the number of "
            "stores"
        )
    return stores[len(stores) - count :]


def members_of(spec: TestSpec) -> tuple[str, ...]:
    """The nodes that have a member, if there is a placement driver."""
    if has_pd_nodes(spec):
        return spec.nodes[-len(MEMBERS) :]
    return spec.nodes[: 3 if len(spec.nodes) >= 3 else 1]
