"""A LAN of network namespaces. No packet leaves it, and no process outlives the benchmark."""

import collections
import fcntl
import multiprocessing
import os
import select
import shutil
import struct
import subprocess
import sys
import time

TUNSETIFF, IFF_TAP_NO_PI = 0x400454CA, 0x1002


def run(line: str, text: str = "") -> None:
    subprocess.run(line.split(), input=text, text=True, check=True)


def enter(hosts: list[str], programs: list[str]) -> None:
    """Restarts the benchmark in network, mount and process namespaces of its own, and builds the LAN there."""
    if missing := [name for name in ("ip", "nft", "unshare", *programs) if not shutil.which(name)]:
        sys.exit(f"Put these on the PATH: {', '.join(missing)}")
    if os.geteuid() != 0:
        sys.exit("Run this as root: it creates network namespaces.")
    if os.getpid() != 1 or "QUORUMOR_BENCH_SEALED" not in os.environ:
        sealed = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvpe("unshare", [*sealed, sys.executable, *sys.argv], os.environ | {"QUORUMOR_BENCH_SEALED": "1"})
    run("mount -t tmpfs none /run")
    run("ip -batch -", "link set lo up\nlink add lan up type bridge\naddr add 10.77.0.254/24 dev lan\n")
    for host in hosts:
        run(f"ip netns add {host}")
        run(f"ip link add {host} up master lan type veth peer name eth0 netns {host}")
        run(f"ip -n {host} -batch -", f"addr add {host}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")


def bypass(host: str) -> None:
    """Gives the benchmark a link of its own to the host, so that `eth0` carries only the peers' traffic."""
    run(f"ip link add c{host} up type veth peer name client netns {host}")
    run(f"ip -n {host} -batch -", "link set client up\nroute add 10.77.0.254 dev client\n")
    run(f"ip route add {host} dev c{host} src 10.77.0.254")


def limit(host: str, sent_mbit: int, received_mbit: int = 10_000, burst_kib: int = 32) -> None:
    """Sets the rates of a host's link. Without segmentation offload, every packet's headers count."""
    run(f"ip -n {host} link set eth0 gso_max_segs 1")
    for tc, device, mbit in ((f"tc -n {host}", "eth0", sent_mbit), ("tc", host, received_mbit)):
        run(f"{tc} qdisc replace dev {device} root tbf rate {mbit}mbit burst {max(burst_kib, mbit)}k latency 50ms")


def access_point(hosts: list[str], laptops: list[str], mbit: int = 30) -> None:
    """Passes all packets from and to the laptops through one queue, and no others."""
    subprocess.run(["ip", "link", "del", "air"], check=False, capture_output=True)
    run("ip link add air up type ifb")
    run(f"tc qdisc add dev air root tbf rate {mbit}mbit burst 32k latency 100ms")
    for host in hosts:
        subprocess.run(f"tc qdisc del dev {host} clsact".split(), check=False, capture_output=True)
    for host in laptops:
        run(f"tc qdisc add dev {host} clsact")
        for way in ("ingress", "egress"):
            run(f"tc filter add dev {host} {way} u32 match u32 0 0 action mirred egress redirect dev air")


class Delays:
    """Holds the frames from and to some hosts between two tap devices. The hosts are not told."""

    def __init__(self, hosts: list[str]) -> None:
        self.seconds = {host: multiprocessing.RawValue("d") for host in hosts}
        ways = {}
        for host in hosts:
            run(f"ip link add b{host} up type bridge")
            inner, outer = self.tap(f"i{host}", f"b{host}"), self.tap(f"o{host}", "lan")
            ways |= {inner: (outer, host), outer: (inner, host)}
        multiprocessing.get_context("fork").Process(target=self.relay, args=(ways,), daemon=True).start()

    def set(self, milliseconds: dict[str, float]) -> None:
        """The one-way delay of each host. Others have none."""
        for host, seconds in self.seconds.items():
            seconds.value = milliseconds.get(host, 0) / 1000
            run(f"ip link set {host} master {f'b{host}' if host in milliseconds else 'lan'}")
        run("ip link set lan type bridge fdb_flush")

    @staticmethod
    def tap(name: str, bridge: str) -> int:
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TAP_NO_PI))
        run(f"ip link set {name} up master {bridge}")
        return device

    def relay(self, ways: dict[int, tuple[int, str]]) -> None:
        os.nice(-20)
        held = {device: collections.deque() for device in ways}
        while True:
            due = min((frames[0][0] for frames in held.values() if frames), default=time.monotonic() + 1)
            for device in select.select(ways, [], [], max(0, due - time.monotonic()))[0]:
                held[device].append((time.monotonic() + self.seconds[ways[device][1]].value, os.read(device, 1 << 16)))
            for device, frames in held.items():
                while frames and frames[0][0] <= time.monotonic():
                    os.write(ways[device][0], frames.popleft()[1])


def drop(hosts: list[str], *matches: str) -> None:
    """Makes the hosts drop the arriving packets that match, and no others."""
    rules = "".join(f"iif eth0 {match} drop; " for match in matches)
    table = f"flush ruleset\ntable inet lan {{ chain input {{ type filter hook input priority 0; {rules}}}; }}\n"
    for host in hosts:
        run(f"ip netns exec {host} nft -f -", table)


def cut(host: str, others: str) -> None:
    """Drops all packets between a host and an address range, until the next `drop` there. The senders get no error."""
    drop([host], f"ip saddr {others}")
    chain = f"chain output {{ type filter hook postrouting priority 0; oif eth0 ip daddr {others} ip daddr set 192.0.2.1; }}"
    run(f"ip netns exec {host} nft -f -", f"table inet lan {{ {chain}; }}\n")
