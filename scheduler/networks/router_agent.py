"""The program inside a router server: reads its configuration from XenStore and applies it, every two seconds.

It is copied into the guest, so it uses the standard library only, besides `ip`, `nft`, `xenstore-read` and `xenstore-write`.
It decides nothing; `router_config` does. Each round compares first, so it also repairs what a restart of the guest's own
network service removes.

Invariant: forwarding is switched on only after the firewall is loaded.
"""

from __future__ import annotations

import base64
import hashlib
import json
import signal
import socket
import struct
import subprocess
import sys
import threading
import zlib
from pathlib import Path
from typing import Any

KEYS = "vm-data/ringstead/"
STATUS = "control/ringstead-status"
"""Not below `vm-data`, which is read-only for a running guest once the pool has rewritten it (xenopsd, `set_xsdata`)."""
ROUND_S = 2.0


class Failed(Exception):
    """The configuration is not applied. The next round tries again."""


def run(*command: str, feed: str = "", check: bool = True) -> str:
    """A command's output. Raises Failed."""
    done = subprocess.run(command, input=feed, capture_output=True, text=True, check=False, timeout=60)
    if done.returncode and check:
        raise Failed(f"{command[0]}: {done.stderr}")
    return done.stdout.strip()


def read(key: str) -> str:
    """A value from XenStore; empty if it is missing."""
    return run("xenstore-read", KEYS + key, check=False)


def load(digest: str, part_count: int) -> Any:
    """The configuration with this digest. Raises Failed."""
    document = zlib.decompress(base64.b64decode("".join(read(f"part{index}") for index in range(part_count))))
    if hashlib.sha256(document).hexdigest() != digest:
        raise Failed("the configuration changed while it was read")
    config = json.loads(document)
    if config["version"] != 1:
        raise Failed("this router is too old for its controller: create it again")
    return config


def announce(name: str, mac: str, address: str) -> None:
    """Send a gratuitous ARP request, so that neighbours forget the router that had the address before."""
    own, ip = bytes.fromhex(mac.replace(":", "")), socket.inet_aton(address.partition("/")[0])
    header = struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1)
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.sendto(b"\xff" * 6 + own + header + own + ip + bytes(6) + ip, (name, 0))


def set_addresses(link: Any, wanted: list[str]) -> None:
    """Bring a NIC up with exactly these IPv4 addresses."""
    name = link["ifname"]
    present = {f"{each['local']}/{each['prefixlen']}" for each in link["addr_info"] if each["family"] == "inet"}
    if "UP" not in link["flags"]:
        run("ip", "link", "set", name, "up")
    for address in present.difference(wanted):
        run("ip", "address", "del", address, "dev", name)
    for address in wanted:
        if address not in present:
            run("ip", "address", "add", address, "dev", name)
            announce(name, link["address"], address)


class Agent:
    """Remembers which firewall it has loaded."""

    def __init__(self) -> None:
        self._loaded = ""

    def round(self) -> None:
        """Apply the configuration, if there is one, and report the result."""
        digest, _, part_count = read("config").partition(" ")
        if not digest:
            return
        try:
            self._apply(load(digest, int(part_count)))
            status = f"{digest} ok"
        except (Failed, OSError, ValueError, zlib.error) as error:
            status = " ".join([digest, *str(error)[:200].split()])
        if run("xenstore-read", STATUS, check=False) != status:
            sys.stderr.write(f"{status}\n")
            run("xenstore-write", STATUS, status)
            run("xenstore-write", KEYS + "status", status, check=False)  # where controllers of release 0.2 look

    def _apply(self, config: Any) -> None:
        links = {link.get("address"): link for link in json.loads(run("ip", "-json", "address"))}
        # A NIC that is not plugged in yet must not stop the others.
        names = [links.get(nic["mac"], {}).get("ifname", "missing") for nic in config["cards"]]
        script = "".join(f'define card{index} = "{name}"\n' for index, name in enumerate(names)) + config["ruleset"]
        if script != self._loaded or "table inet ringstead" not in run("nft", "list", "tables"):
            run("nft", "-f", "-", feed=script)
            self._loaded = script
        for nic in config["cards"]:
            if nic["mac"] in links:
                set_addresses(links[nic["mac"]], nic["addresses"])
        if config["gateway"]:
            run("ip", "route", "replace", "default", "via", config["gateway"], "dev", names[0], "onlink")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        for nic in config["cards"]:
            if nic["mac"] not in links:
                raise Failed(f"NIC {nic['mac']} is missing")


def main() -> None:
    """Run until SIGTERM, or one round with `--once`."""
    agent, stop = Agent(), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    agent.round()
    while "--once" not in sys.argv and not stop.wait(ROUND_S):
        agent.round()


if __name__ == "__main__":
    main()
