"""What the faults of a test need from the cluster. A test gets no more access than that."""

from __future__ import annotations

from typing import Final

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.substrates.kubernetes.options import KubernetesOptions

REPLACING_FAULTS: Final = frozenset({"delete", "evict", "restart"})
SIGNAL_FAULTS: Final = frozenset({"kill", "pause"})
_LINK_FAULTS: Final = """
    partition network delay one-way-delay loss duplication reordering corruption rate
"""
LINK_FAULTS: Final = frozenset(_LINK_FAULTS.split())
NO_CLIENT_LINKS: Final = (
    "packets between clients and pods cannot be dropped or delayed. Use the faults lost-reply, "
    "late-request or client-pause"
)
NO_KUBECTL: Final = (
    "--on kubernetes requires kubectl, which is not on the PATH. To install it, see "
    "https://kubernetes.io/docs/tasks/tools/"
)


def ends_back_off(spec: TestSpec) -> bool:
    """Whether the test may delete a killed pod, whose restart the kubelet delays."""
    back_off, faults = KubernetesOptions.of(spec).back_off, set(spec.fault_names)
    if back_off == "wait" or "kill" not in faults:
        return False
    return back_off == "replace" or bool(faults & REPLACING_FAULTS)


class Needs(msgspec.Struct, frozen=True, kw_only=True):
    helpers: bool
    agents: bool
    api_addresses: bool
    deletion: bool
    eviction: bool
    relay: bool

    @classmethod
    def of(cls, spec: TestSpec) -> Needs:
        """A plugin's fault may use any means, except for an eviction."""
        options = KubernetesOptions.of(spec)
        faults = set(spec.fault_names) - {*spec.client_faults, "all"}  # as in heal-all
        has_custom = bool(faults - REPLACING_FAULTS - SIGNAL_FAULTS - LINK_FAULTS)
        return cls(
            helpers=bool(faults - REPLACING_FAULTS),
            agents=has_custom or bool(faults & LINK_FAULTS),
            api_addresses=has_custom or "partition" in faults,
            deletion=has_custom or ends_back_off(spec) or bool(faults & {"delete", "restart"}),
            eviction="evict" in faults,
            relay=options.uses_relay,
        )
