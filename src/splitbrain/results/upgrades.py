"""Describes the version of the tested servers, and the one to which a run upgraded them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from splitbrain.contracts.spec import ScheduledFault
from splitbrain.results.text import and_list


def server_of(events: Iterable[Mapping[str, Any]], faults: Iterable[ScheduledFault]) -> str:
    """Return the name and version of the tested servers, or "" if the run did not record them."""
    texts = (
        event.get("text")
        for event in events
        if event.get("kind") == "server" and event.get("node") is None
    )
    return str(next(texts, "")) + describe_upgrade(faults)


def describe_upgrade(faults: Iterable[ScheduledFault]) -> str:
    """Return the text that follows the servers' first version, or "" if nothing was upgraded.

    >>> parameters = {"to": "etcd 3.4.23", "upgraded": ["n2"]}
    >>> describe_upgrade([ScheduledFault(time_ns=1, f="start-upgrade", parameters=parameters)])
    ', with n2 upgraded to etcd 3.4.23'
    """
    upgrades = [
        fault.parameters
        for fault in faults
        if fault.f == "start-upgrade"
        and "to" in fault.parameters
        and isinstance(fault.parameters.get("upgraded"), list | tuple)
    ]
    if not upgrades:
        return ""
    nodes = sorted({str(node) for upgrade in upgrades for node in upgrade["upgraded"]})
    # A node that did not report its version recorded the directory instead.
    version = min((str(upgrade["to"]) for upgrade in upgrades), key=lambda to: to[:1] == "/")
    return f", with {and_list(nodes)} upgraded to {version}"
