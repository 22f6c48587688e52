"""The options of Redis, and the conditions for its routine operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from splitbrain import Installation, TestSpec, option
from splitbrain.systems.common.options import FailoverOptions, dotted

_MIN_SWITCHOVER_FAILOVER_S: Final = 2


class RedisOptions(FailoverOptions, owner="redis"):
    appendfsync: Literal["always", "everysec", "no"] = option(
        "everysec",
        "How often Redis syncs its append-only file. With 'always', a write is on disk "
        "before it is acknowledged. With 'everysec' or 'no', killing the server may lose "
        "acknowledged writes.",
    )
    min_replicas_to_write: int = option(
        0, "Minimum number of connected replicas for the primary to accept writes."
    )
    min_replicas_max_lag: int = option(
        10,
        "Seconds after which an unresponsive replica no longer counts towards "
        "min-replicas-to-write.",
        between=(1, 1_000_000),
    )

    def server_settings(self) -> dict[str, str]:
        return {
            "appendfsync": self.appendfsync,
            "min-replicas-to-write": str(self.min_replicas_to_write),
            "min-replicas-max-lag": str(self.min_replicas_max_lag),
        }


def unless_older_than(*version: int) -> Callable[[TestSpec], str | None]:
    """Reject a fault if Redis runs on this machine and is too old. Every Valkey is new enough."""

    def reason(spec: TestSpec) -> str | None:
        program = Installation(spec).find("redis-server")
        if spec.system != "redis" or not spec.uses_local_programs or not program:
            return None
        _, installed = Installation.version(program)
        if installed >= version:
            return None
        return (
            f"needs Redis {dotted(version)} or later, but {program} is version "
            f"{dotted(installed)}. Select a newer version with --option binaries=DIRECTORY"
        )

    return reason


def why_no_switchover(spec: TestSpec) -> str | None:
    if RedisOptions.of(spec).failover_after_s < _MIN_SWITCHOVER_FAILOVER_S:
        return (
            f"needs failover-after-s={_MIN_SWITCHOVER_FAILOVER_S} or more, because the sentinels "
            "would otherwise mistake a planned failover for an outage. Increase that option"
        )
    return unless_older_than(6, 2)(spec)
