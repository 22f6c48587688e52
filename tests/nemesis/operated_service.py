"""The example service with a leader, members and a maintenance counter, which it stores as keys."""

import runpy
from pathlib import Path

import splitbrain as sb

EXAMPLE = runpy.run_path(str(Path(__file__).parents[2] / "examples/own_service/own_service.py"))


class Operations(sb.Deployment):
    def connect(self, node):
        return EXAMPLE["Client"](self.address(node), self.system.election_s)

    async def leaders(self):
        try:
            return [EXAMPLE["Client"](self.address("n1"), 0.01).get("leader") or "n1"]
        except sb.Definite:
            return []

    def transfer_leader(self, leader, to):
        self.connect(leader).put("leader", to)

    def members(self, node):
        return dict.fromkeys(set(self.spec.nodes) - {self.connect(node).get("removed")}).keys()

    def remove_node(self, node, via):
        self.connect(via).put("removed", node)

    async def add_node(self, node, via):
        self.connect(via).put("removed", None)

    def sweeps(self, node):
        return self.connect(node).get("sweeps") or 0

    @sb.maintenance(probe=sweeps)
    def sweep(self, node):
        self.connect(node).put("sweeps", self.sweeps(node) + 1)

    @sb.maintenance(probe=sweeps)
    async def sweep_by_command(self, node):
        await self.testbed.node(node).exec(["sweep"])


class Operated(sb.SystemUnderTest):
    name = "operated"
    client = EXAMPLE["Client"]
    election_s = EXAMPLE["OwnService"].election_s
    server = sb.Server(data_files=("*.jsonl",))
    Deployment = Operations

    def program(self, spec, node, links):
        program = EXAMPLE["OwnService"]().program(spec, node, links)
        server = program.files["server.py"]
        if spec.options.get("unsynced"):
            server = server.replace(b"os.fsync(self.log.fileno())", b"pass")
        return sb.Program(name="kv", argv=program.argv, files={"server.py": server})


SYSTEMS = {"operated": Operated}
OPTIONS = {"unsynced": "operated: never sync the log"}
