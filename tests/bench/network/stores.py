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
VALUE = "x" * 100
PATIENCE = 180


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
        raise OSError(f"{path}: {response.read()!r}")
    return json.load(response)


class RedisClient:
    def __init__(self, host: str, port: int) -> None:
        self.socket = socket.create_connection((host, port), PATIENCE)
        self.replies = self.socket.makefile()

    def ask(self, line: str) -> str:
        self.socket.sendall(f"{line}\r\n".encode())
        return self.replies.readline().strip()

    def put(self, key: str) -> None:
        if (reply := self.ask(f"SET {key} {VALUE}")) != "+OK":
            raise OSError(f"SET: {reply}")

    def has(self, keys: list[str]) -> bool:
        return self.ask(f"EXISTS {' '.join(keys)}") == f":{len(keys)}"


class EtcdClient:
    def __init__(self, host: str) -> None:
        self.connection = http.client.HTTPConnection(host, 2379, PATIENCE)

    def put(self, key: str) -> None:
        fetch(self.connection, "/v3/kv/put", {"key": self.encoded(key), "value": self.encoded(VALUE)})

    def has(self, keys: list[str]) -> bool:
        """The log is applied in order, so the last key stands for all."""
        return "kvs" in fetch(self.connection, "/v3/kv/range", {"key": self.encoded(keys[-1]), "serializable": True})

    @staticmethod
    def encoded(text: str) -> str:
        return base64.b64encode(text.encode()).decode()


Client = RedisClient | EtcdClient


class Store(ABC):
    name: str

    @abstractmethod
    def command(self, host: str) -> str: ...

    @abstractmethod
    def connect(self, host: str) -> Client:
        """A client that reads the host's own copy."""

    def writer(self) -> str:
        """The primary, if there is one."""
        return HOSTS[0]

    def start(self, folder: Path) -> None:
        for host in HOSTS:
            (folder / host).mkdir(parents=True)
            line = f"ip netns exec {host} {self.command(host)}".split()
            environment = {"PATH": os.environ["PATH"], "HOME": str(folder / host)}
            subprocess.Popen(line, cwd=folder / host, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
        until(self.is_ready)

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError, StopIteration):
            self.connect(self.writer()).put("ready")
            return all(self.connect(host).has(["ready"]) for host in HOSTS)
        return False


class Quorumor(Store):
    def __init__(self, mode: str, port: int) -> None:
        self.name, self.mode, self.port = f"Quorumor, {mode}", mode, port

    def start(self, folder: Path) -> None:
        folder.mkdir()
        subprocess.run(["quorumor", "keygen", folder / "secret"], check=True, capture_output=True)
        super().start(folder)
        if self.mode == "strong":
            until(lambda: len(self.status(HOSTS[0])["strong"]["voters"]) == len(HOSTS))

    def command(self, host: str) -> str:
        return (
            f"quorumor node --name {host} --consistency {self.mode} --secret-file ../secret --protected-mode no "
            f"--listen {host}:{self.port} --resp {host}:{self.port + 1} --http {host}:{self.port + 2}"
        )

    def connect(self, host: str) -> Client:
        client = RedisClient(host, self.port + 1)
        client.ask("READONLY")
        return client

    def status(self, host: str) -> dict:
        return fetch(http.client.HTTPConnection(host, self.port + 2, PATIENCE), "/status")

    def writer(self) -> str:
        if self.mode == "eventual":
            return HOSTS[0]
        return next(host for host in HOSTS if (it := self.status(host))["strong"].get("primary") == it["node"])


class Valkey(Store):
    name = "Valkey"

    def command(self, host: str) -> str:
        return "valkey-server --protected-mode no" + ("" if host == HOSTS[0] else f" --replicaof {HOSTS[0]} 6379")

    def connect(self, host: str) -> Client:
        return RedisClient(host, 6379)


class Etcd(Store):
    name = "etcd"

    def command(self, host: str) -> str:
        members = ",".join(f"{member}=http://{member}:2380" for member in HOSTS)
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

        return next(filter(is_leader, HOSTS))
