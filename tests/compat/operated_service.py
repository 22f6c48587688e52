"""``tests/nemesis/operated_service.py`` as a ``ProgramSystem``."""

import runpy
from pathlib import Path

import splitbrain as sb

EXAMPLE = runpy.run_path(str(Path(__file__).parents[2] / "examples/own_service/own_service.py"))


def client(run, node):
    return EXAMPLE["Client"](run.testbed.client_address(node), run.election_s)


class Operated(sb.ProgramSystem):
    name = "operated"
    client = EXAMPLE["Client"]
    election_s = EXAMPLE["OwnService"].election_s
    data_files = ("*.jsonl",)

    def program(self, spec, node, links):
        program = EXAMPLE["OwnService"]().program(spec, node, links)
        server = program.files["server.py"]
        if spec.options.get("unsynced"):
            server = server.replace(b"os.fsync(self.log.fileno())", b"pass")
        return sb.Program(name="kv", argv=program.argv, files={"server.py": server})

    async def primaries(self, spec, testbed):
        try:
            return [self.client(testbed.client_address("n1"), 0.01).get("leader") or "n1"]
        except sb.Definite:
            return []

    @sb.operation
    def transfer_leader(self, run, leader, to):
        client(run, leader).put("leader", to)

    @sb.operation
    def members(self, run, node):
        return dict.fromkeys(set(run.spec.nodes) - {client(run, node).get("removed")}).keys()

    @sb.operation
    def remove_node(self, run, node, via):
        client(run, via).put("removed", node)

    @sb.operation
    async def add_node(self, run, node, via):
        client(run, via).put("removed", None)

    def sweeps(self, run, node):
        return client(run, node).get("sweeps") or 0

    @sb.maintenance(probe=sweeps)
    def sweep(self, run, node):
        client(run, node).put("sweeps", self.sweeps(run, node) + 1)

    @sb.maintenance(probe=sweeps)
    async def sweep_by_command(self, run, node):
        await run.testbed.node(node).exec(["sweep"])


SYSTEMS = {"operated": Operated}
OPTIONS = {"unsynced": "operated: never sync the log"}
