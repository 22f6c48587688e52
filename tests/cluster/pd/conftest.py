"""A simulated PD cluster without stores."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.cluster.factory import build_pd
from splitbrain.cluster.pd.config import PdConfig
from tests.cluster.store.cluster import StoreCluster


class PdCluster(StoreCluster):
    """A cluster whose ``stores`` are the running PD members. The options are those of PdConfig."""

    def _build(self, env: Any) -> Any:
        config = PdConfig(node=env.node, nodes=self.nodes, **self.options)
        self.stores[env.node] = member = build_pd(config, env)
        self.clocks = {**getattr(self, "clocks", {}), env.node: env.clock}
        return member

    def jump(self, node: str, seconds: float) -> None:
        """Move the node's wall clock forward or backward."""
        self.clocks[node].skew.jump(round(seconds * 1e9))

    def serving_members(self) -> list[str]:
        return [name for name, node in self.stores.items() if node.status().get("serves")]

    def leader(self, milliseconds: float = 20_000) -> str:
        """Run until a member is serving. If two briefly are, return the one with the later term."""
        assert self.run_ms(milliseconds, lambda: bool(self.serving_members())), (
            "no member is serving"
        )
        return max(self.serving_members(), key=lambda name: self.stores[name].status()["term"])

    def call_leader(self, request: Any, milliseconds: float = 10_000) -> Any:
        return self.call(self.leader(), request, milliseconds)

    def cluster_status(self) -> Any:
        """Return the cluster status that the leader reports."""
        return self.stores[self.leader()].status()["cluster"]

    def run_verb(self, verb: str, **arguments: Any) -> bool:
        """Run a control verb on the leader and wait one second. Return whether it was started."""
        started: bool = self.stores[self.leader()].control(verb, arguments)["started"]
        self.run_ms(1000)
        return started


@pytest.fixture(scope="session")
def new_pd_cluster() -> type[PdCluster]:
    """The class of simulated PD clusters."""
    return PdCluster
