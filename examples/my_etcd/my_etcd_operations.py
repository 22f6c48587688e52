"""Adds routine operations to the plugin in my_etcd.py, so that they can be used as faults."""

import json
import re
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import splitbrain as sb

sys.path.append(str(Path(__file__).parent))
from my_etcd import MyEtcd


class Operations(MyEtcd.Deployment):
    """The running members of one test."""

    def is_leader(self, node):
        return "\netcd_server_is_leader 1" in self.send(node, "GET", "/metrics")

    def transfer_leader(self, leader, to):
        target = self.member_ids(leader)[to]
        self.call(leader, "maintenance/transfer-leadership", {"targetID": target})

    def members(self, node):
        self.call(node, "kv/range", {"key": "AA=="})  # waits until the node is up to date
        return list(self.member_ids(node))

    def remove_node(self, node, via):
        self.call(via, "cluster/member/remove", {"ID": self.member_ids(via)[node]})

    def add_node(self, node, via):
        self.call(via, "cluster/member/add", {"peerURLs": [self.peer_url(node)]})

    def joining_program(self, node, links):
        argv = self.system.program(self.spec, node, links).argv
        return sb.Program(name="etcd", argv=(*argv, "--initial-cluster-state", "existing"))

    def defragmentations(self, node):
        metrics = self.send(node, "GET", "/metrics")
        return int(re.search(r"defrag_duration_seconds_count (\d+)", metrics)[1])

    @sb.maintenance(probe=defragmentations)
    def defragment(self, node):
        self.call(node, "maintenance/defragment", {})

    def member_ids(self, via):
        """Return the id of each node's member, as the node ``via`` reports them."""
        members = self.call(via, "cluster/member/list", {})["members"]
        ids = {member["peerURLs"][0]: member["ID"] for member in members}
        urls = {node: self.peer_url(node) for node in self.spec.nodes}
        return {node: ids[url] for node, url in urls.items() if url in ids}

    def peer_url(self, node):
        return f"http://{self.testbed.node(node).ports['peer']}"

    def call(self, node, path, body):
        """Send one request to the JSON gateway of a node, and return the response."""
        response = json.loads(self.send(node, "POST", f"/v3/{path}", json.dumps(body)))
        if "error" in response:
            raise sb.Undetermined("error", response["error"])
        return response

    def send(self, node, method, path, body=None):
        connection = HTTPConnection(self.address(node), timeout=2)
        with sb.outcome(sb.Undetermined), closing(connection):
            connection.request(method, path, body)
            return connection.getresponse().read().decode()


class OperatedEtcd(MyEtcd):
    """An etcd cluster whose members and leader splitbrain can change."""

    name = "my-operated-etcd"
    faults = sb.FaultModel(also=["transfer", "change-members", "defragment"])
    Deployment = Operations


SYSTEMS = {"my-operated-etcd": OperatedEtcd}
