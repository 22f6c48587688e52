"""The nodes of a declared cluster: names, sites and configurations, wherever they run.

Members of the placement driver are pd1, pd2 and pd3; stores are n1, n2, and so on.  The placement
driver never takes back a store that it has emptied, so a new store has a new name.  When a node starts,
it gets the names of all others, including those of stores that may be added later.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec
from splitbrain.systems.minitikv.reconcile.state import Spare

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
