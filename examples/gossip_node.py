"""A broadcast node that floods. It sends each value once, so a partition loses values.

quorumor compare --program examples/gossip_node.py
"""

import json
import sys
import threading
from typing import Any

Body = dict[str, Any]


class Node:
    def __init__(self) -> None:
        self.name = ""
        self.topology: dict[str, list[str]] = {}
        self.values: set[int] = set()
        # Hold it in any thread that you add.
        self.lock = threading.Lock()

    def send(self, to: str, body: Body) -> None:
        print(json.dumps({"src": self.name, "dest": to, "body": body}), flush=True)

    def learn(self, sender: str, values: list[int]) -> None:
        new = [value for value in values if value not in self.values]
        self.values.update(new)
        told = {sender, *self.topology.get(sender, [])}
        for peer in self.topology.get(self.name, []):
            if new and peer not in told:
                self.send(peer, {"type": "gossip", "values": new})

    def handle(self, sender: str, body: Body) -> None:
        kind = body["type"]
        reply: Body = {"type": kind + "_ok", "in_reply_to": body.get("msg_id")}
        if kind == "init":
            self.name = body["node_id"]
        elif kind == "topology":
            self.topology = body["topology"]
        elif kind == "broadcast":
            self.learn(sender, [body["message"]])
        elif kind == "gossip":
            self.learn(sender, body["values"])
        elif kind == "read":
            reply["messages"] = list(self.values)
        if "msg_id" in body:
            self.send(sender, reply)

    def run(self) -> None:
        for line in sys.stdin:
            message = json.loads(line)
            with self.lock:
                self.handle(message["src"], message["body"])


if __name__ == "__main__":
    Node().run()
