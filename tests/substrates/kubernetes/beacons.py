"""Three pods that run ``beacon.py``, and tests on them. Clients use only beacon-0."""

import json
from pathlib import Path

import splitbrain
from tests.substrates.kubernetes.cluster import Deployment
from tests.substrates.kubernetes.cluster.deployments import manifest

NODES = ("beacon-0", "beacon-1", "beacon-2")


class Beacons(Deployment):
    name = "beacon"
    selector = "app=beacon"
    claims = tuple(f"data-{node}" for node in NODES)

    def start(self, *, has_liveness_probe=False):
        image = self.cluster.image("python")
        source = Path(__file__).with_name("beacon.py").read_text()
        beacons = manifest("beacon", image=image, source=source, liveness=has_liveness_probe)
        self.cluster.create_namespace(self.namespace)
        self.cluster.create_volumes(self.namespace, self.claims)
        self.cluster.apply(
            f"{beacons}---\n{manifest('bystander', image=image)}", self.namespace
        )
        self.wait_until_ready()
        return self

    def settings(self, **changes):
        return {
            "system": "beacon",
            "load": [str(Path(__file__).with_name("beacon_system.py"))],
            "on": "kubernetes",
            "context": self.cluster.context,
            "namespace": self.namespace,
            "statefulset": "beacon",
            "endpoints": "beacon-0:7000",
            "rate": 10,
            "concurrency": 3,
            "seed": 1,
            **changes,
        }

    def flags(self, **changes):
        settings = self.settings(**changes)
        settings["load"] = settings["load"][0]
        return [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]

    def run(self, results, **changes):
        return splitbrain.run("register", results_dir=results, **self.settings(**changes))

    def with_rules(self):
        listings = {
            n: self.cluster.in_pod_network(self.namespace, n, "iptables-save") for n in NODES
        }
        return [node for node, listing in listings.items() if "SPLITBRAIN" in listing]

    def paused(self):
        processes = {node: self.cluster.processes(self.namespace, node) for node in NODES}
        return [node for node in NODES if any(it.state == "T" for it in processes[node])]


def rows(result, name="history.jsonl"):
    return [json.loads(line) for line in (result.directory / name).read_text().splitlines()]


def pod_events(result, kind):
    events = [row["value"] for row in rows(result) if row["f"] == "pod-event"]
    return [event for event in events if event["kind"] == kind]
