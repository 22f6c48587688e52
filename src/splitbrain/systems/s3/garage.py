"""The ``garage`` system. Each node is a zone, and each object has up to three copies."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from splitbrain import (
    Definite,
    HostError,
    Links,
    Node,
    Program,
    Server,
    StandardOptions,
    TestSpec,
    Unsupported,
    Variations,
    may_have_fault,
    protocols,
)
from splitbrain.systems.common.options import reject_value
from splitbrain.systems.s3.bucket import DEFAULT_REGION
from splitbrain.systems.s3.garage_keys import node_id, node_key
from splitbrain.systems.s3.servers import (
    LOSS_KINDS,
    StoreDeployment,
    StoreSystem,
    fetch,
    isolated,
    require_program,
)
from splitbrain.systems.s3.system import BucketOptions

_LAUNCH: Final = """\
set -e
umask 077
mkdir -p meta
cmp -s "$1/node_key" meta/node_key || cat "$1/node_key" >meta/node_key
exec garage -c "$1/garage.toml" server
"""
_MODES: Final = ("consistent", "degraded", "dangerous")
_CAPACITY_BYTES: Final = 10**10
_UNPROMISED_KINDS: Final = (
    "condition-race",
    "ignored-put-condition",
    "ignored-multipart-condition",
    "ignored-copy-condition",
    "ignored-delete-condition",
    "matched-missing-object",
    "not-linearizable",
    "value-went-back",
)


class GarageDeployment(
    StoreDeployment, protocols.Initialization, protocols.Startup, protocols.Readiness
):
    async def initialize(self) -> None:
        """Connect the nodes, and apply a layout in which all of them store data."""
        first, *others = nodes = self.spec.nodes
        for node in nodes:
            health = await self._admin(node, "GetClusterHealth")
            if health["connectedNodes"] < len(nodes):
                peers = [
                    f"{node_id(peer)}@{self.testbed.node(peer).ports['rpc']}"
                    for peer in others
                    if peer != node
                ]
                await self._admin(node, "ConnectClusterNodes", peers)
        if (await self._admin(first, "GetClusterLayout"))["version"] == 0:
            roles = [
                {"id": node_id(node), "zone": node, "capacity": _CAPACITY_BYTES, "tags": []}
                for node in nodes
            ]
            await self._admin(first, "UpdateClusterLayout", {"roles": roles})
            await self._admin(first, "ApplyClusterLayout", {"version": 1})

    async def wait_ready(self) -> None:
        for node in self.spec.nodes:
            await self.wait_until(partial(self._has_layout, node), f"the layout on {node}")
        await self.wait_until(self._import_key, "the import of the access key")

    async def _has_layout(self, node: str) -> bool:
        health = await self._admin(node, "GetClusterHealth")
        return bool(health["status"] == "healthy" and health["storageNodes"])

    async def _import_key(self) -> bool:
        node, key_id = self.spec.nodes[0], self.system.access_key
        if not await self._admin(node, "ListKeys"):
            key = {"accessKeyId": key_id, "secretAccessKey": self.system.secret_key}
            await self._admin(node, "ImportKey", key)
        await self._admin(node, f"UpdateKey?id={key_id}", {"allow": {"createBucket": True}})
        return True

    async def is_ready(self, node: str) -> bool:
        await fetch(self.testbed.client_address(node, port="admin"), "/health")
        return True

    async def server_version(self, node: str) -> str:
        if self.spec.has_endpoints:
            return await super().server_version(node)
        response = await self._admin(node, "GetNodeInfo?node=self")
        return f"Garage {response['success'][node_id(node)]['garageVersion']}"

    async def _admin(self, node: str, call: str, body: object = None) -> Any:
        try:
            response = await fetch(
                self.testbed.client_address(node, port="admin"),
                f"/v2/{call}",
                method="GET" if body is None else "POST",
                body=None if body is None else json.dumps(body),
                headers={"Authorization": f"Bearer {self.system.secret_key}"},
            )
        except Definite as error:
            if "Unknown API endpoint" in error.detail:
                raise HostError(
                    f"{node} does not support /v2/{call}. Install Garage 2.0 or later."
                ) from error
            raise
        return json.loads(response)


class GarageSystem(StoreSystem):
    """A Garage server or cluster that splitbrain starts, or an existing bucket (--endpoints)."""

    name = "garage"
    server = Server(
        requires={"garage": "garage"},
        check_installation=partial(require_program, "garage", "garage"),
        ports=("rpc", "admin"),
        same_addresses=True,
        data_files=("blocks/*/*/*",),
        native=True,
    )
    Deployment = GarageDeployment
    variations = Variations(
        settings={
            "consistency_mode": (),
            "db_engine": ("lmdb",),
            "block_size": ("64KiB",),
            "compression_level": ("none",),
            "metadata_fsync": (),
            "data_fsync": (),
        },
    )

    def validate(self, spec: TestSpec) -> None:
        super().validate(spec)
        reject_value("garage.consistency_mode", self._mode(spec), "Garage", _MODES)
        if BucketOptions.of(spec).bucket_versioning:
            raise Unsupported("Garage has no versioning. Remove the option bucket-versioning")

    def _mode(self, spec: TestSpec) -> str:
        return self.variations.settings_for(spec).get("consistency_mode", "consistent")

    def consistency(self, spec: TestSpec) -> str:
        return "read-after-write"

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        if kind in LOSS_KINDS:
            if (mode := self._mode(spec)) != "consistent":
                return f"with garage.consistency_mode={mode}, a read may miss a write's quorum"
            if not spec.has_endpoints and may_have_fault(spec, "power"):
                return "Garage does not sync each commit completely, even with metadata_fsync"
        if (
            kind in _UNPROMISED_KINDS
            and StandardOptions.given(spec).guarantee == "linearizable"
        ):
            return (
                "Garage promises only read-after-write consistency, without conditional writes"
            )
        return ""

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        peers = [f"{node_id(peer)}@{address}" for peer, address in links.at("rpc").items()]
        settings: dict[str, object] = {
            "metadata_dir": "meta",
            "data_dir": "blocks",
            "db_engine": "sqlite",
            "metadata_fsync": True,
            "data_fsync": True,
            "replication_factor": min(len(spec.nodes), 3),
            "rpc_bind_addr": node.ports["rpc"],
            "rpc_public_addr": node.ports["rpc"],
            "rpc_secret": self.secret_key,
            "bootstrap_peers": peers,
            "s3_api.api_bind_addr": node.address,
            "s3_api.s3_region": DEFAULT_REGION,
            "admin.api_bind_addr": node.ports["admin"],
            "admin.admin_token": self.secret_key,
        }
        literals = {name: json.dumps(value) for name, value in settings.items()}
        for name, text in self.variations.settings_for(spec).items():
            literals[name] = (
                text if re.fullmatch(r"true|false|-?\d+", text) else json.dumps(text)
            )
        configuration = "".join(f"{name} = {literal}\n" for name, literal in literals.items())
        program = Program(
            name="garage",
            argv=("sh", "-c", _LAUNCH, "sh", node.config_dir),
            # By default, Garage logs every request.
            environment={"RUST_LOG": "garage=info,garage_api=warn", "NO_COLOR": "1"},
            files={"garage.toml": configuration.encode(), "node_key": node_key(node.name)},
        )
        return isolated(program, node)
