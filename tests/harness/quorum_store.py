"""A plugin whose nodes are real processes that do nothing. Its client counts those that run."""

import asyncio

import splitbrain as sb


class Flaws(sb.Options, owner="quorum-store"):
    flaw: str = sb.option("none", "laggard, ghost-voter, needs-n2 or none.")


class Client:
    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node

    async def get(self, key):
        await self.cluster.reach_quorum(self.node)
        return self.cluster.values.get(key)

    async def put(self, key, value):
        await self.cluster.reach_quorum(self.node)
        self.cluster.values[key] = value


class Cluster(sb.Deployment):
    def __init__(self):
        self.values, self.flaw = {}, Flaws.of(self.spec).flaw

    async def is_ready(self, node):
        return True

    async def open_session(self, node, vocabulary):
        return Client(self, node)

    async def leaders(self):
        return ["n1"]

    async def reach_quorum(self, node):
        await asyncio.sleep(0.001)
        states = {name: each.state() for name, each in self.testbed.nodes.items()}
        voters = {name for name, state in states.items() if state.status == "running"}
        if node not in voters or (self.flaw == "needs-n2" and "n2" not in voters):
            raise sb.Definite("unavailable")
        has_restarted = states["n3"].incarnation > 1
        if has_restarted and self.flaw == "laggard":
            voters.discard("n3")
        size = len(states) + (has_restarted and self.flaw == "ghost-voter")
        if 2 * len(voters) <= size:
            raise sb.Definite("no-quorum")


class QuorumStore(sb.SystemUnderTest):
    name = "quorum-store"
    election_s = 0.1
    Deployment = Cluster

    def program(self, spec, node, links):
        return sb.Program(name="store", argv=("sleep", "600"))


SYSTEMS = {"quorum-store": QuorumStore}
OPTIONS = Flaws.declarations()
