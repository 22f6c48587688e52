"""A Maelstrom broadcast node. It stores every message and gossips it to its neighbors.

    splitbrain run broadcast --system maelstrom --option program='python3 broadcast.py' --on sim

The network drops messages during a partition, so a node resends each message until the neighbor
acknowledges it. The --once flag disables resending. Dropped messages then never arrive, and the run
reports a missing element.
"""

import json
import sys
import threading
import time

RESEND_S = 0.5


class Node:
    def __init__(self):
        self.lock = threading.Lock()
        self.name = None
        self.messages = set()
        self.unacknowledged = {}  # the messages that each neighbor may be missing

    def send(self, dest, **body):
        sys.stdout.write(json.dumps({"src": self.name, "dest": dest, "body": body}) + "\n")
        sys.stdout.flush()

    def handle(self, src, body):
        kind, reply = body["type"], {}
        if kind == "init":
            self.name = body["node_id"]
        elif kind == "topology":
            self.unacknowledged = {name: set() for name in body["topology"][self.name]}
        elif kind == "broadcast":
            self.store(src, [body["message"]])
        elif kind == "read":
            reply = {"messages": sorted(self.messages)}
        elif kind == "gossip":
            self.store(src, body["messages"])
            reply = {"messages": body["messages"]}
        elif kind == "gossip_ok":
            self.unacknowledged[src] -= set(body["messages"])
            return
        self.send(src, type=f"{kind}_ok", in_reply_to=body.get("msg_id"), **reply)

    def store(self, src, messages):
        new = set(messages) - self.messages
        self.messages |= new
        for neighbor, pending in self.unacknowledged.items():
            if new and neighbor != src:
                pending |= new
                self.send(neighbor, type="gossip", messages=sorted(new))

    def keep_resending(self):
        while True:
            time.sleep(RESEND_S)
            with self.lock:
                for neighbor, pending in self.unacknowledged.items():
                    if pending:
                        self.send(neighbor, type="gossip", messages=sorted(pending))


def main():
    node = Node()
    if "--once" not in sys.argv:
        threading.Thread(target=node.keep_resending, daemon=True).start()
    for line in sys.stdin:
        message = json.loads(line)
        with node.lock:
            node.handle(message["src"], message["body"])


if __name__ == "__main__":
    main()
