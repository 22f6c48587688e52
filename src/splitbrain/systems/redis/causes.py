"""Why a server may lose acknowledged writes, by its settings (``settings.py``)."""

from __future__ import annotations

from collections.abc import Mapping


def explanation(settings: Mapping[str, str], *, killed: bool) -> str:
    """Why a server with these settings may lose acknowledged writes; empty if it should not.

    Args:
        settings: those of the server.
        killed: whether the server may have been killed.

    >>> explanation({"replicas": "0", "appendonly": "yes", "appendfsync": "everysec"}, killed=True)
    'with appendfsync=everysec Redis acknowledges writes that are not yet on the disk'
    """
    policy = settings.get("maxmemory-policy", "")
    if policy.startswith("allkeys") and settings.get("maxmemory", "0") != "0":
        return f"Redis removes keys when its memory is full (maxmemory-policy={policy})"
    if settings.get("replicas", "0") != "0":
        return _by_failover(settings)
    if not killed:
        return ""
    if settings.get("appendonly") == "no":
        lost_data = (
            "all writes after its last snapshot" if settings.get("save") else "everything"
        )
        return f"without an append-only file (appendonly=no) a server that is killed loses {lost_data}"
    if settings.get("appendfsync", "always") != "always":
        return (
            f"with appendfsync={settings['appendfsync']} Redis acknowledges writes that are not yet "
            "on the disk"
        )
    return ""


def _by_failover(settings: Mapping[str, str]) -> str:
    cause = "Redis acknowledges a write before its replicas have it, so the next primary may lack it"
    min_replicas = settings.get("min-replicas-to-write")
    if min_replicas is None:
        return cause
    if min_replicas == "0":
        return f"{cause} (min-replicas-to-write=0)"
    return (
        f"{cause}; min-replicas-to-write={min_replicas} only requires so many replicas to have "
        f"answered in the last {settings.get('min-replicas-max-lag')} s (min-replicas-max-lag)"
    )
