"""Link faults between pods, and between a pod and everything outside the selection."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, final

import msgspec

from splitbrain.contracts.fault import Cut
from splitbrain.contracts.substrate_capabilities import API_SERVER, OUTSIDE, CutsApiServer
from splitbrain.errors import HostError, Unsupported
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.needs import NO_CLIENT_LINKS
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.probe_policy import policy_advice
from splitbrain.substrates.packets.net import (
    AgentFaults,
    PacketNet,
    PacketNode,
)
from splitbrain.substrates.real.links import CLIENT, Link, LinkFault
from splitbrain.substrates.tools.child import Refused

_HEARTBEAT_MS: Final = 50.0
_FULL_RATE_NODES: Final = 5
"""With more nodes, heartbeats are slower, so that their total rate stays the same."""
_FIRST_PROBE_S: Final = 5.0
_OUTER_ENDS: Final = (API_SERVER, OUTSIDE)


class Period(msgspec.Struct, kw_only=True):
    """The time during which a link fault was active."""

    id: str
    links: Cut
    begin_ns: int
    end_ns: int | None = None


@final
class PodNet(PacketNet, CutsApiServer):
    """The links of a testbed of pods.

    Attributes:
        api_addresses: the addresses at which pods reach the API server.
        spared_ips: the addresses outside the selection that an isolated pod keeps.
    """

    _nodes: Mapping[str, PodNode]

    def __init__(self, nodes: Mapping[str, PodNode], context: Context) -> None:
        super().__init__(
            nodes,
            client_ips={},
            run=context.run,
            random=context.run.random.child("substrate"),
            same_clock=False,
            heartbeat_ms=_HEARTBEAT_MS * max(1, len(nodes) / _FULL_RATE_NODES) ** 2,
            networks=lambda name: {"": nodes[name].ip} if nodes[name].ip else {},
        )
        self.api_addresses: Sequence[tuple[str, int]] = ()
        self.api_server_joins_majority = context.options.api_server == "majority"
        self.isolates_minority = context.options.isolates_fully
        self.spared_ips: Sequence[str] = ()
        self._context = context
        self._periods: list[Period] = []

    def periods_since(self, time_ns: int) -> list[Period]:
        """Return the link faults that have been active at any time since then."""
        return [each for each in self._periods if each.end_ns is None or each.end_ns > time_ns]

    async def require_probes(self) -> None:
        """Raise HostError if faults could not be injected, or their effect could not be proven."""
        for node, hello in self._hellos.items():
            if problem := hello["missing"].get("iptables"):
                raise HostError(
                    f"cannot add firewall rules to {node}: {problem}. Use an image with python3 "
                    "and iptables, with --option kubernetes.helper-image=IMAGE"
                )
        names = list(self._nodes)
        ring = tuple(
            (i, j) for i, j in zip(names, names[1:] + names[:1], strict=True) if i != j
        )
        for link in ring:
            if await self.round_trip_ms(*link, timeout_s=_FIRST_PROBE_S) is None:
                advice = await asyncio.to_thread(policy_advice, self._context.options)
                raise HostError(
                    f"probes do not get from {link[0]} to {link[1]} and back, so no network fault "
                    f"could be confirmed. {advice}"
                )

    async def forget(self, node: str) -> None:
        """Remove a deleted pod's address from all rules, because any other pod may get it."""
        async with self._lock:
            self._ips[node] = {}
            self._applied.pop(node, None)
            await self._update_others(node)

    def _check(self, links: Cut) -> None:
        if any(CLIENT in link for link in links):
            raise Unsupported(NO_CLIENT_LINKS)
        if links and not self._hellos:
            raise Unsupported("network faults are not possible with these pods")
        super()._check(tuple(link for link in links if link[1] not in _OUTER_ENDS))

    async def _add(self, id: str, fault: LinkFault, how: str) -> None:  # noqa: A002
        for node in self._nodes.values():
            if node.pod and (problem := node.storage(node.pod).why_no_stalls()):
                raise Unsupported(problem)
        await super()._add(id, fault, how)

    async def _apply(self) -> None:
        now_ns = self._context.time_ns()
        active = {period.id: period for period in self._periods if period.end_ns is None}
        for id_, fault in self._faults.items():
            if id_ not in active:
                self._periods.append(Period(id=id_, links=fault.links, begin_ns=now_ns))
        await super()._apply()
        for id_ in active.keys() - self._faults.keys():
            active[id_].end_ns = self._context.time_ns()

    def _agent_faults(self) -> Mapping[str, AgentFaults]:
        rules = dict(super()._agent_faults())
        links = {link for fault in self._faults.values() for link in fault.links}
        for name, node in self._nodes.items():
            # An isolated pod gets no rule for the API server, so that a probe of that server
            # proves the rule that drops everything.
            if (name, OUTSIDE) in links:
                rules[name] = self._isolated(node, rules[name])
            elif (name, API_SERVER) in links:
                servers = tuple(self.api_addresses)
                rules[name] = msgspec.structs.replace(rules[name], cut_servers=servers)
        return rules

    def _isolated(self, node: PodNode, rules: AgentFaults) -> AgentFaults:
        """All selected pods are spared here, because the other rules decide about their links."""
        selected = (ip for networks in self._ips.values() for ip in networks.values())
        containers = (*node.pod.containers, *node.pod.init_containers) if node.pod else ()
        ports = sorted({port for each in containers for port in each.probe_ports})
        return msgspec.structs.replace(
            rules,
            only_peers=tuple(sorted({*selected, *self.spared_ips})),
            only_callers=tuple((node.kubelet_ip, port) for port in ports if node.kubelet_ip),
        )

    async def _probe(self, link: Link, timeout_s: float) -> bool | None:
        try:
            if link[1] in _OUTER_ENDS:
                return await self._reaches_api_server(self._nodes[link[0]], timeout_s)
            return await super()._probe(link, timeout_s)
        except (OSError, Refused):  # one of the pods has just been deleted
            return None

    async def _reaches_api_server(self, node: PacketNode, timeout_s: float) -> bool | None:
        if node.agent is None or not node.is_up:
            return None
        response = await node.agent.call(
            "connect",
            servers=self.api_addresses,
            wait_s=timeout_s,
            timeout_s=timeout_s + _FIRST_PROBE_S,
        )
        return bool(response["connected"])

    def _exists(self, link: Link) -> bool:
        return link[1] in _OUTER_ENDS or super()._exists(link)
