"""The ``patroni`` system. Each node runs Patroni, PostgreSQL and a member of etcd."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Final

from msgspec.structs import replace

from splitbrain import (
    Fault,
    FaultModel,
    Installation,
    Links,
    Node,
    NotInstalled,
    Program,
    RequestError,
    TestSpec,
    Timeouts,
    Unsupported,
    encode_value,
)
from splitbrain.systems.common.options import dotted, reject_server_options
from splitbrain.systems.common.sql_guarantees import AFTER_LOSS, is_late
from splitbrain.systems.etcd.settings import PEER, member_settings
from splitbrain.systems.patroni.archive import ARCHIVE, archive_content, node_command
from splitbrain.systems.patroni.deployment import PatroniDeployment, reject_old_version
from splitbrain.systems.patroni.faults import FAULTS
from splitbrain.systems.patroni.node.supervisor import CONFIG_FILE, ETCD_FILE
from splitbrain.systems.patroni.settings import (
    ETCD_PORT,
    REST_PORT,
    PatroniOptions,
    dynamic_configuration,
    local_configuration,
)
from splitbrain.systems.postgres.launch import PASSWORD
from splitbrain.systems.postgres.system import PostgresSystem, check_binaries

_PACKAGES: Final = {"patroni": "patroni", "etcd": "etcd-server"}
_ROUTINES: Final = ("transfer", "checkpoint", "vacuum")
_TIMEOUTS: Final = Timeouts(election_s=9.0, operation_s=3.0)
"""A fault that is meant to cause a failover lasts three such election timeouts, and so outlasts
the leader lock."""


@cache
def _version(program: str) -> str:
    return dotted(Installation.version(program)[1])


def _check_installation(spec: TestSpec) -> None:
    check_binaries(spec)
    for name, package in _PACKAGES.items():
        program = Installation(spec).find(name)
        if program is None:
            raise NotInstalled(
                f"{name} is not installed. Run apt install {package}, or add the program's "
                "directory to the PATH."
            )
        if name == "patroni":
            reject_old_version(PatroniOptions.of(spec), _version(program))


class PatroniSystem(PostgresSystem):
    """PostgreSQL under the failover manager Patroni, with etcd."""

    name = "patroni"
    server = replace(
        PostgresSystem.server,
        requires={**PostgresSystem.server.requires, **_PACKAGES},
        check_installation=_check_installation,
        ports=(REST_PORT, ETCD_PORT, PEER),
        same_addresses=True,
    )
    options = PatroniOptions
    Deployment = PatroniDeployment
    variations = replace(
        PostgresSystem.variations,
        options={"patroni.failsafe": (True,), "patroni.primary-start-timeout-s": (300,)},
        presets={},
        nodes=(3,),
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        return super().timeouts(spec) if spec.has_endpoints else _TIMEOUTS

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the faults that lose no commit. In asynchronous mode, any failover may lose some.

        Without a watchdog, a primary can outlive its leader lock. In the other modes, it then
        cannot commit, because it has lost its synchronous standby. A fixed mode is not known
        before the run, so it gets the faults of any replicated PostgreSQL.
        """
        if spec.traits.has_fixed_configuration:
            return super().faults(spec)
        if not PatroniOptions.of(spec).is_synchronous:
            return FaultModel((), also=_ROUTINES, restarts=False)
        return FaultModel(
            (Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.ONE_WAY),
            also=(*_ROUTINES, *(fault.name for fault in FAULTS)),
        )

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        if spec.has_endpoints:
            return super().explain(spec, kind, settings)
        # Patroni leaves this setting empty on standbys, so it does not indicate the mode.
        settings = dict(settings or {})
        settings.pop("synchronous_standby_names", None)
        if cause := super().explain(spec, kind, settings):
            return cause
        may_fail_over = not set(spec.fault_names) <= set(_ROUTINES)
        is_loss = is_late(kind) or kind in AFTER_LOSS
        if is_loss and may_fail_over and not PatroniOptions.of(spec).is_synchronous:
            return (
                "with patroni.mode=asynchronous, a commit does not wait for any standby, so a "
                "failover may lose it"
            )
        return ""

    def validate(self, spec: TestSpec) -> None:
        for name in ("replication", "failover-after-s"):
            if name in spec.options:
                raise RequestError(
                    f"option {name} does not apply to Patroni, which manages replication and "
                    "failovers itself. Remove it, and use patroni.mode to select the replication",
                    option=name,
                )
        super().validate(spec)
        reject_server_options(spec, PatroniOptions.declarations())
        if PatroniOptions.given(spec).strict and not PatroniOptions.of(spec).is_synchronous:
            raise RequestError(
                "option patroni.strict has no effect with patroni.mode=asynchronous. Remove one "
                "of the two options",
                option="patroni.strict",
            )
        if Installation(spec).upgrade_directory:
            raise Unsupported(
                "option upgrade-binaries is not supported for Patroni. Remove it",
                option="upgrade-binaries",
            )
        if len(spec.nodes) == 1 and not spec.has_endpoints:
            raise Unsupported(
                "Patroni needs a standby. Use --nodes 2 or more, or test a "
                "single server with --system postgres"
            )

    def _replication_settings(self, spec: TestSpec, node: str) -> tuple[str, ...]:
        return (
            "wal_retrieve_retry_interval=500",
            "wal_sender_timeout=10000",
            "wal_receiver_timeout=10000",
            "wal_receiver_status_interval=1",
            f"max_wal_senders={4 * len(spec.nodes)}",  # stale senders linger after a pause
            f"max_replication_slots={4 * len(spec.nodes)}",
        )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        parameters = dict(each.split("=", 1) for each in self.server_arguments(spec, node.name))
        config = {
            "first_primary": links.at(REST_PORT).get(spec.nodes[0]),  # None on that node
            "etcd": [node.ports[ETCD_PORT], *links.at(ETCD_PORT).values()],
            "patroni": local_configuration(node),
            "dynamic": dynamic_configuration(spec, parameters),
        }
        etcd = member_settings(node, links, node.ports[ETCD_PORT], f"{node.data_dir}/etcd")
        etcd |= {"enable-grpc-gateway": True, "pre-vote": True}
        return Program(
            name=self.name,
            argv=node_command(node, "supervisor", node.config_dir, node.data_dir),
            environment={PASSWORD: self.password},
            files={
                ARCHIVE: archive_content(),
                CONFIG_FILE: encode_value(config),
                ETCD_FILE: encode_value(etcd),
            },
        )
