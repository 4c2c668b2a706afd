"""A LAN of network namespaces. No packet leaves it, and no process outlives the benchmark."""

import os
import shutil
import subprocess
import sys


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


def limit(host: str, sent_mbit: int, received_mbit: int = 10_000) -> None:
    """Sets the rates of a host's link. Without segmentation offload, every packet's headers count."""
    run(f"ip -n {host} link set eth0 gso_max_segs 1")
    for tc, device, mbit in ((f"tc -n {host}", "eth0", sent_mbit), ("tc", host, received_mbit)):
        run(f"{tc} qdisc replace dev {device} root tbf rate {mbit}mbit burst {max(32, mbit)}k latency 50ms")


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
