"""Adds routine operations to the plugin in my_etcd.py, so that they can be used as faults."""

import asyncio
import json
import re
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import splitbrain as sb

sys.path.append(str(Path(__file__).parent))
from my_etcd import MyEtcd


def call(run, node, path, body):
    """Send one request to the JSON gateway of a node, and return the response."""
    with closing(HTTPConnection(run.testbed.client_address(node), timeout=2)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response = json.load(connection.getresponse())
    if "error" in response:
        raise sb.Undetermined("error", response["error"])
    return response


def peer_url(run, node):
    return f"http://{run.testbed.node(node).ports['peer']}"


def member_ids(run, via):
    """Return the id of each node's member, as the node ``via`` reports them."""
    members = call(run, via, "cluster/member/list", {})["members"]
    ids = {member["peerURLs"][0]: member["ID"] for member in members}
    return {
        node: ids[peer_url(run, node)] for node in run.spec.nodes if peer_url(run, node) in ids
    }


class OperatedEtcd(MyEtcd):
    """An etcd cluster whose members and leader splitbrain can change."""

    name = "my-operated-etcd"
    also_withstands = ("transfer", "change-members", "defragment")

    async def leads(self, address):
        reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
        with closing(writer):
            writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
            return b"\netcd_server_is_leader 1" in await reader.read()

    @sb.operation
    def transfer_leader(self, run, leader, to):
        target = member_ids(run, leader)[to]
        call(run, leader, "maintenance/transfer-leadership", {"targetID": target})

    @sb.operation
    def members(self, run, node):
        call(run, node, "kv/range", {"key": "AA=="})  # waits until the node is up to date
        return list(member_ids(run, node))

    @sb.operation
    def remove_node(self, run, node, via):
        call(run, via, "cluster/member/remove", {"ID": member_ids(run, via)[node]})

    @sb.operation
    def add_node(self, run, node, via):
        call(run, via, "cluster/member/add", {"peerURLs": [peer_url(run, node)]})

    @sb.operation
    def joining_program(self, spec, node, links):
        argv = self.program(spec, node, links).argv
        return sb.Program(name="etcd", argv=(*argv, "--initial-cluster-state", "existing"))

    def defragmentations(self, run, node):
        with closing(HTTPConnection(run.testbed.client_address(node), timeout=2)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return int(re.search(r"defrag_duration_seconds_count (\d+)", metrics)[1])

    @sb.maintenance(probe=defragmentations)
    def defragment(self, run, node):
        call(run, node, "maintenance/defragment", {})


SYSTEMS = {"my-operated-etcd": OperatedEtcd}
