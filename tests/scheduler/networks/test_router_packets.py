"""The router's agent and configuration with real packets, between network namespaces that have no way out.

The agent is the one in the router's user data. XenStore is a folder, behind scripts with the names of the guest tools.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.networks import router_agent, router_config
from scheduler.networks.operations.routers import FLOATING_MAX
from scheduler.networks.router_config import Leg, RouterPlan
from tests.support import namespaces

pytestmark = pytest.mark.cluster

FLOATING, OWN, FAR = "203.0.113.50", "203.0.113.2", "198.51.100.1"
LEGS = [Leg(f"02:00:00:00:00:0{n}", each) for n, each in enumerate((f"{OWN}/24", "10.1.0.1/24", "10.2.0.1/24"))]
PLAN = RouterPlan(LEGS[0], "203.0.113.1", tuple(LEGS[1:]), {FLOATING: "10.1.0.5"})
MACHINES = {"outside": "203.0.113.1", "web": "10.1.0.5", "app": "10.1.0.6", "db": "10.2.0.5"}
SILENCE_S = 0.3


class Lab:
    """A router, `outside` on its first NIC, `web` and `app` on the second, `db` on the third."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack, self.prefix = folder, stack, f"rs{os.getpid()}"
        for name in ("hub", "router", *MACHINES):
            subprocess.run(["ip", "netns", "add", self.prefix + name], check=True)
            stack.callback(subprocess.run, ["ip", "netns", "del", self.prefix + name], check=True)
        for index, leg in enumerate(LEGS):
            self.ip("hub", f"link add br{index} up type bridge")
            self._wire("router", f"enX{index} address {leg.mac}", f"r{index}", index)
        for (name, address), index in zip(MACHINES.items(), (0, 1, 1, 2), strict=True):
            self._wire(name, "eth0", name, index)
            gateway = LEGS[index].address.partition("/")[0]
            self.ip(name, "link set eth0 up", f"address add {address}/24 dev eth0", f"route add default via {gateway}")
        self.ip("outside", "link set lo up", f"address add {FAR}/32 dev lo")
        for tool, line in (("read", 'cat "$1"'), ("write", 'printf %s "$2" > "$1"')):
            (folder / f"xenstore-{tool}").write_text(f"#!/bin/sh\n{line}\n")
            (folder / f"xenstore-{tool}").chmod(0o700)
        files = json.loads(router_config.user_data().removeprefix("#cloud-config"))["write_files"]
        (folder / "agent").write_text(files[0]["content"])

    def _wire(self, machine: str, nic: str, port: str, bridge: int) -> None:
        self.ip(
            "hub", f"link add name {port} up master br{bridge} type veth peer name {nic} netns {self.prefix}{machine}"
        )

    def ip(self, machine: str, *lines: str) -> None:
        """Commands of `ip` in a namespace."""
        subprocess.run(
            ["ip", "-n", self.prefix + machine, "-batch", "-"], input="\n".join(lines), text=True, check=True
        )

    def configure(self, plan: RouterPlan, **damage: str) -> str:
        """One round of the agent; the problem that the controller sees afterwards."""
        keys = self.folder / "vm-data" / "ringstead"
        keys.mkdir(parents=True, exist_ok=True)
        (status := self.folder / router_agent.STATUS).parent.mkdir(exist_ok=True)
        for key, value in {**router_config.guest_data(plan), **damage}.items():
            (keys / key).write_text(value)
        command = ["ip", "netns", "exec", f"{self.prefix}router", sys.executable, "-IS", "agent", "--once"]
        subprocess.run(command, cwd=self.folder, env={"PATH": f"{self.folder}:{os.environ['PATH']}"}, check=True)
        return router_config.problem(plan, {"status": status.read_text()})

    def _socket(self, machine: str) -> socket.socket:
        with ThreadPoolExecutor(1, initializer=namespaces._enter, initargs=(self.prefix + machine,)) as thread:
            return self.stack.enter_context(thread.submit(socket.socket).result())

    def connect(
        self, source: str, address: str, target: str, within_s: float = 20
    ) -> tuple[socket.socket, socket.socket]:
        """Both ends of a TCP connection to a listener on `target`."""
        listener, client = self._socket(target), self._socket(source)
        listener.listen()
        listener.settimeout(within_s)
        client.settimeout(within_s)
        client.connect((address, listener.getsockname()[1]))
        return client, self.stack.enter_context(listener.accept()[0])

    def seen_as(self, source: str, address: str, target: str) -> str:
        """The address that `target` sees a connection come from."""
        return str(self.connect(source, address, target)[1].getpeername()[0])


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    """With PLAN applied."""
    if reason := namespaces.missing() or (
        "" if shutil.which("nft") else "there is no `nft` (Debian's package nftables)"
    ):
        pytest.skip(reason)
    with ExitStack() as stack:
        made = Lab(tmp_path, stack)
        assert made.configure(PLAN) == ""
        yield made


def test_the_gateway_may_lie_outside_the_subnet(lab: Lab) -> None:
    """The router reaches it on the link."""
    assert lab.configure(replace(PLAN, gateway=FAR)) == ""
    assert lab.seen_as("app", FAR, "outside") == OWN


def test_the_router_translates_and_routes(lab: Lab) -> None:
    """Outwards, inwards, between subnets and back into the same subnet, each with the right source address."""
    assert lab.seen_as("app", FAR, "outside") == OWN
    assert lab.seen_as("web", FAR, "outside") == FLOATING
    assert lab.seen_as("outside", FLOATING, "web") == MACHINES["outside"]
    assert lab.seen_as("web", MACHINES["db"], "db") == MACHINES["web"]
    assert lab.seen_as("app", FLOATING, "web") == OWN
    assert lab.seen_as("web", FLOATING, "web") == FLOATING
    for address, target in ((MACHINES["db"], "db"), (MACHINES["web"], "web"), (OWN, "router")):
        with pytest.raises(TimeoutError):
            lab.connect("outside", address, target, SILENCE_S)


def test_a_router_without_a_gateway_connects_its_subnets(lab: Lab) -> None:
    """Nothing comes in from outside, and a router without any NIC has a valid configuration."""
    assert lab.configure(RouterPlan(None, "", (), {})) == ""
    assert lab.configure(RouterPlan(None, "", PLAN.inside, {})) == ""
    assert lab.seen_as("web", MACHINES["db"], "db") == MACHINES["web"]
    with pytest.raises(TimeoutError):
        lab.connect("outside", FLOATING, "web", SILENCE_S)


def test_a_floating_address_moves_and_goes(lab: Lab) -> None:
    """Its open connections end, and those of other servers go on."""
    old, other = lab.connect("outside", FLOATING, "web"), lab.connect("app", FAR, "outside")
    assert lab.configure(replace(PLAN, floating={FLOATING: MACHINES["db"]})) == ""
    assert lab.seen_as("outside", FLOATING, "db") == MACHINES["outside"]
    other[1].sendall(b"still here")
    assert other[0].recv(100) == b"still here"
    old[0].sendall(b"too late")
    old[1].settimeout(SILENCE_S)
    with pytest.raises(TimeoutError):
        old[1].recv(100)
    assert lab.configure(replace(PLAN, floating={})) == ""
    assert lab.seen_as("db", FAR, "outside") == OWN
    with pytest.raises(TimeoutError):
        lab.connect("outside", FLOATING, "db", SILENCE_S)


def test_trouble_is_reported_and_traffic_goes_on(lab: Lab) -> None:
    """A torn configuration, a NIC that is not plugged in, and addresses that the guest has flushed."""
    assert "its agent reports" in lab.configure(replace(PLAN, floating={}), part0="AAAA")
    assert lab.seen_as("outside", FLOATING, "web") == MACHINES["outside"]
    lab.ip("router", "address flush dev enX0")
    more = replace(PLAN, inside=(*PLAN.inside, Leg("02:00:00:00:00:09", "10.3.0.1/24")))
    assert "02:00:00:00:00:09 is missing" in lab.configure(more)
    assert lab.seen_as("web", FAR, "outside") == FLOATING


def test_the_largest_configuration_works(lab: Lab) -> None:
    """It takes several XenStore values."""
    plan = replace(PLAN, floating={f"203.0.113.{n}": f"10.1.0.{n}" for n in range(3, 3 + FLOATING_MAX)})
    assert 2 < len(router_config.guest_data(plan)) < 20
    assert lab.configure(plan) == ""
    assert lab.seen_as("outside", "203.0.113.6", "app") == MACHINES["outside"]


def test_a_router_that_is_down_forwards_nothing(lab: Lab) -> None:
    """In no direction, until it is up again."""
    assert lab.configure(replace(PLAN, up=False)) == ""
    for source, address, target in (
        ("app", FAR, "outside"),
        ("outside", FLOATING, "web"),
        ("web", MACHINES["db"], "db"),
    ):
        with pytest.raises(TimeoutError):
            lab.connect(source, address, target, SILENCE_S)
    assert lab.configure(PLAN) == ""
    assert lab.seen_as("app", FAR, "outside") == OWN
