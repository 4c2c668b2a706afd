"""Starts each store on all hosts with its default settings, and writes and reads keys."""

import base64
import contextlib
import http.client
import json
import os
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path

HOSTS = [f"10.77.0.{number}" for number in range(1, 6)]
VALUE = b"x" * 100
PATIENCE = 180
VOTERS_MAX = 5


class ReplyError(OSError):
    """An error reply. Its first word is the code."""


def until(condition: Callable[..., object], *arguments: object) -> None:
    """Polls, with pauses of 2 % of the time so far."""
    began = time.monotonic()
    while not condition(*arguments):
        waited = time.monotonic() - began
        if waited > PATIENCE:
            raise TimeoutError(f"waited {PATIENCE} s for {condition.__qualname__}")
        time.sleep(waited / 50)


def fetch(connection: http.client.HTTPConnection, path: str, body: dict | None = None) -> dict:
    connection.request(*(("GET", path) if body is None else ("POST", path, json.dumps(body).encode())))
    response = connection.getresponse()
    if response.status != 200:
        raise ReplyError(f"HTTP-{response.status} at {path}: {response.read()!r}")
    return json.load(response)


class RedisClient:
    def __init__(self, host: str, port: int) -> None:
        self.socket = socket.create_connection((host, port), PATIENCE)
        self.replies = self.socket.makefile()

    def ask(self, line: str) -> str:
        self.socket.sendall(f"{line}\r\n".encode())
        return self.replies.readline().strip()

    def put(self, key: str, value: bytes = VALUE) -> None:
        self.socket.sendall(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key.encode(), len(value), value))
        if (reply := self.replies.readline().strip()) != "+OK":
            raise ReplyError(reply.removeprefix("-") or "EOF")

    def has(self, keys: list[str]) -> bool:
        return self.ask(f"EXISTS {' '.join(keys)}") == f":{len(keys)}"


class EtcdClient:
    def __init__(self, host: str) -> None:
        self.connection = http.client.HTTPConnection(host, 2379, PATIENCE)

    def put(self, key: str, value: bytes = VALUE) -> None:
        fetch(self.connection, "/v3/kv/put", {"key": self.encoded(key.encode()), "value": self.encoded(value)})

    def has(self, keys: list[str]) -> bool:
        """The log is applied in order, so the last key stands for all."""
        request = {"key": self.encoded(keys[-1].encode()), "serializable": True, "keys_only": True}
        return "kvs" in fetch(self.connection, "/v3/kv/range", request)

    @staticmethod
    def encoded(data: bytes) -> str:
        return base64.b64encode(data).decode()


Client = RedisClient | EtcdClient


class Store(ABC):
    name: str

    def __init__(self, hosts: list[str] = HOSTS, flags: str = "") -> None:
        self.hosts, self.flags = hosts, flags
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, host: str) -> str: ...

    @abstractmethod
    def connect(self, host: str) -> Client:
        """A client that reads the host's own copy."""

    def writer(self) -> str:
        """The primary, if there is one."""
        return self.hosts[0]

    def start(self, folder: Path) -> None:
        for host in self.hosts:
            self.launch(folder, host)
        until(lambda: self.ended() or self.is_ready())
        for host in self.ended():
            raise RuntimeError(f"{self.name} did not start: {(folder / host / 'output').read_text()}")

    def launch(self, folder: Path, host: str) -> None:
        (folder / host).mkdir(parents=True)
        line = f"ip netns exec {host} {self.command(host)} {self.flags}".split()
        environment = {"PATH": os.environ["PATH"], "HOME": str(folder / host)}
        with (folder / host / "output").open("w") as output:
            self.processes[host] = subprocess.Popen(line, cwd=folder / host, env=environment, stdout=output, stderr=output)

    def ended(self) -> list[str]:
        return [host for host, process in self.processes.items() if process.poll() is not None]

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError, StopIteration):
            self.connect(self.writer()).put("ready")
            return all(self.connect(host).has(["ready"]) for host in self.hosts)
        return False


class Quorumor(Store):
    def __init__(self, mode: str, port: int, hosts: list[str] = HOSTS, flags: str = "", program: str = "quorumor") -> None:
        super().__init__(hosts, flags)
        self.name, self.mode, self.port, self.program = f"Quorumor, {mode}", mode, port, program

    def start(self, folder: Path) -> None:
        folder.mkdir()
        subprocess.run([self.program, "keygen", folder / "secret"], check=True, capture_output=True)
        super().start(folder)
        if self.mode == "strong":
            until(lambda: all(map(self.has_formed, self.hosts)))

    def has_formed(self, host: str) -> bool:
        """Whether all voters have joined, at the highest wire level."""
        status, shards = self.status(host), self.status(host, "/shards?within=0s")
        wire, voters = status["wire"], [it for it in status["strong"]["voters"] if not it["joins"]]
        all_vote = shards["at_rest"] if shards["partitioned"] else len(voters) == min(len(self.hosts), VOTERS_MAX)
        return all_vote and all(it["level"] == wire["max"] for it in [wire, *wire.get("shards", [])])

    def command(self, host: str) -> str:
        return (
            f"{self.program} node --name {host} --consistency {self.mode} --secret-file ../secret --protected-mode no "
            f"--listen {host}:{self.port} --resp {host}:{self.port + 1} --http 0.0.0.0:{self.port + 2} "
            # Valkey's default does not sync before it replies either. Strong mode always does.
            "--durability interval"
        )

    def connect(self, host: str) -> Client:
        client = RedisClient(host, self.port + 1)
        client.ask("READONLY")
        return client

    def status(self, host: str, path: str = "/status") -> dict:
        return fetch(http.client.HTTPConnection(host, self.port + 2, PATIENCE), path)

    def writer(self) -> str:
        if self.mode == "eventual":
            return self.hosts[0]

        def is_primary(host: str) -> bool:
            status, shards = self.status(host), self.status(host, "/shards?within=0s").get("shards")
            return (shards[0] if shards else status["strong"]).get("primary") == status["node"]

        return next(filter(is_primary, self.hosts))


class Valkey(Store):
    name = "Valkey"

    def command(self, host: str) -> str:
        return "valkey-server --protected-mode no" + ("" if host == self.hosts[0] else f" --replicaof {self.hosts[0]} 6379")

    def connect(self, host: str) -> Client:
        return RedisClient(host, 6379)


class Etcd(Store):
    name = "etcd"

    def command(self, host: str) -> str:
        members = ",".join(f"{member}=http://{member}:2380" for member in self.hosts)
        return (
            f"etcd --name {host} --initial-cluster {members} "
            f"--listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls http://{host}:2380 "
            f"--listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379"
        )

    def connect(self, host: str) -> Client:
        return EtcdClient(host)

    def writer(self) -> str:
        def is_leader(host: str) -> bool:
            status = fetch(EtcdClient(host).connection, "/v3/maintenance/status", {})
            return status.get("leader") == status["header"]["member_id"]

        return next(filter(is_leader, self.hosts))
