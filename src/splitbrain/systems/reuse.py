"""Prepares a running cluster for a further test, whose data must be apart from all earlier data.

Bundled clients use the mechanism for existing servers: each test gets a new namespace. A plugin's
deployment may have stored its namespace, or may ignore it on servers that splitbrain starts. Its
tests therefore share a cluster only for single keys, which get a prefix, and only after a probe has
shown that the client distinguishes the prefixes.
"""

from __future__ import annotations

import asyncio
import secrets
import string
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.contracts.deployment import Deployment, Namespace, Sessions
from splitbrain.contracts.discovery import is_bundled
from splitbrain.contracts.running import Opener
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.clients import Prefixed
from splitbrain.systems.cluster import DeployedCluster, prefixes_transactions
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.programs import program_on

_PROBE_KEY: Final = "0"
_EXIT_S: Final = 0.5
"""The time within which the testbed notices that a node has exited."""


class ClusterReuse:
    """Admits the tests that follow the first one. They must use bundled workloads and no faults.

    Attributes:
        has_bundled_clients: whether the clients support namespaces. Otherwise keys get a prefix.
        openers: the openers of the test that was admitted last.
    """

    def __init__(self, cluster: DeployedCluster) -> None:
        self._cluster = cluster
        self._deployment = cluster.deployment
        self._first_spec = self._deployment.spec
        self._first_namespace = self._deployment.namespace
        self.has_bundled_clients = _has_bundled_clients(type(self._deployment))
        self._prefixes = (f"z{letter}-" for letter in string.ascii_lowercase)
        """They are short, and have no digits, for clients that limit or parse their keys."""
        self.openers: Mapping[str, Opener] = cluster.openers

    async def admit(self, spec: TestSpec) -> bool:
        """Give a test an empty namespace. Return False if that, or the servers, cannot suit it.

        A node's crash is no reason to reject the test, whose history must record that crash.
        """
        try:
            if not (self._can_separate(spec) and self._has_servers_for(spec)):
                return False
            self._deployment.spec = spec
            async with asyncio.timeout(RunOptions.of(spec).ready_seconds):
                return await self._separate(spec, next(self._prefixes))
        except Exception:  # noqa: BLE001  # any other problem recurs on the test's own cluster
            await asyncio.sleep(_EXIT_S)
            nodes = self._deployment.testbed.nodes.values()
            return any(node.state().status == "exited" for node in nodes)

    def end(self) -> None:
        """Return the deployment to the first test, as which it is closed."""
        self._deployment.spec = self._first_spec
        self._deployment.namespace = self._first_namespace

    def _can_separate(self, spec: TestSpec) -> bool:
        if spec.has_endpoints or has_client_program(spec):
            return False
        kind = type(self._deployment)
        system = self._deployment.system
        if not self.has_bundled_clients:
            # The deployment may have configured its clients for the first test's guarantee.
            is_same_level = system.consistency(spec) == system.consistency(self._first_spec)
            return spec.vocabulary == "kv" and is_same_level
        if spec.vocabulary == "txn":
            return issubclass(kind, Namespace) or prefixes_transactions(kind)
        return spec.vocabulary in ("kv", "objects", "watch", "leased-keys")

    def _has_servers_for(self, spec: TestSpec) -> bool:
        """Whether the nodes have the configuration that the test would give them."""
        first = self._first_spec
        if spec.nodes != first.nodes or spec.concurrency > first.concurrency:
            return False
        # Servers may derive their limit of connections from the number of clients.
        comparable = replace(spec, concurrency=first.concurrency, seed=first.seed)
        return self._programs(comparable) == self._programs(first)

    def _programs(self, spec: TestSpec) -> list[Program]:
        system, testbed = self._deployment.system, self._deployment.testbed
        return [program_on(system, spec, testbed, node) for node in spec.nodes]

    async def _separate(self, spec: TestSpec, prefix: str) -> bool:
        if not self.has_bundled_clients:
            self.openers = {"kv": partial(self._open_prefixed, prefix)}
            return await self._distinguishes(prefix, spec.nodes[0])
        if isinstance(self._deployment, Namespace):
            await self._cluster.create_namespace(f"splitbrain_{secrets.token_hex(6)}")
        else:
            self._deployment.namespace = prefix
        return True

    async def _open_prefixed(self, prefix: str, node: str) -> Any:
        return Prefixed(await self._cluster.openers["kv"](node), prefix)

    async def _distinguishes(self, prefix: str, node: str) -> bool:
        """Whether a key with this prefix stays absent if it is written with a similar prefix."""
        similar_prefix = "y" + prefix.removeprefix("z")  # no test uses it
        written = f"{similar_prefix}{_PROBE_KEY}"
        unwritten = f"{prefix}{_PROBE_KEY}"
        async with closing(await self._open_prefixed("", node)) as session:
            await session.put(written, 1)
            return await session.get(written) == 1 and await session.get(unwritten) is None


def _has_bundled_clients(kind: type[Deployment]) -> bool:
    if issubclass(kind, Sessions):
        return is_bundled(kind.open_session)
    return kind.open_client is not Deployment.open_client and is_bundled(kind.open_client)
