"""Bugs in the listings of Garage 2.2.0. Requires ``garage`` on the PATH."""

import os
import subprocess
from pathlib import Path

from scripts.findings.checks import control, early_start_key, finding
from scripts.findings.client import ACCESS_KEY, REGION, SECRET_KEY, Client
from scripts.findings.servers import HOST, Server, isolation, retry, running

NODES = (1, 2, 3)


def configure(node: int, peers: list[str]) -> None:
    Path(f"{node}.toml").write_text(f"""
        metadata_dir = "meta-{node}"
        data_dir = "data-{node}"
        db_engine = "sqlite"
        metadata_fsync = true
        data_fsync = true
        replication_factor = 3
        consistency_mode = "consistent"
        bootstrap_peers = {peers}
        rpc_bind_addr = "{HOST}:{8000 + node}"
        rpc_public_addr = "{HOST}:{8000 + node}"
        rpc_secret = "{SECRET_KEY}"
        s3_api.api_bind_addr = "{HOST}:{9000 + node}"
        s3_api.s3_region = "{REGION}"
    """)


def garage(node: int, command: str) -> str:
    argv = ["garage", "-c", f"{node}.toml", *command.split()]
    environment = {"PATH": os.environ["PATH"]}
    output = subprocess.check_output(argv, env=environment, stderr=subprocess.PIPE, text=True)
    return output.strip()


def form_cluster() -> None:
    peers = [retry(garage, node, "node id -q") for node in NODES]
    for node, peer in zip(NODES, peers, strict=True):
        configure(node, peers)  # for the restart
        for other in peers[node:]:
            retry(garage, node, f"node connect {other}")
        retry(garage, 1, f"layout assign -z zone{node} -c 1G {peer[:16]}")
    garage(1, "layout apply --version 1")
    retry(garage, 1, f"key import --yes {ACCESS_KEY} {SECRET_KEY}")
    garage(1, f"key allow --create-bucket {ACCESS_KEY}")


def missed_deletion(third_server: Server) -> None:
    """The third node misses a put and a delete. Its listings then reflect only the put."""
    first, third = Client(9001), Client(9003)
    retry(first.create_bucket)
    retry(third.put, "deleted/a")
    control("get before the delete", third.get("deleted/a"), correct="old")

    third_server.kill()
    first.delete("deleted/a")
    first.put("created/a")
    third_server.start()

    control("listing after a put", retry(third.listing, "created/"), correct=["created/a"])
    finding("listing after a delete", third.listing("deleted/"), correct=[])
    finding("common prefixes", third.listing("", Delimiter="/"), correct=["created/"])
    # This read comes last, because it repairs the replica.
    control("get after the delete", third.get("deleted/a"), correct=None)


def main() -> None:
    servers = []
    for node in NODES:
        configure(node, [])
        servers.append(Server(str(node), ["garage", "-c", f"{node}.toml", "server"]))
    with running(*servers):
        form_cluster()
        missed_deletion(servers[2])
        early_start_key(Client(9001))


if __name__ == "__main__":
    with isolation():
        main()
