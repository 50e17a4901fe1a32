"""The kernel's end of a lease."""

import math
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.drivers.network_plan import NetworkPlan, Router
from scheduler.libvirt.network import gate
from scheduler.libvirt.network.converge import Switch
from scheduler.libvirt.network.gate import CLOSED, Gate, set_gates
from scheduler.libvirt.network.leases.gates import Gates
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.parts import Place
from scheduler.libvirt.network.sites import NetworkNamespace
from tests.support.network_hosts import Machine, needs_network_hosts
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]


class Gated:
    """A namespace with a gate."""

    def __init__(self, machine: Machine) -> None:
        self.machine, self.namespace = machine, Namespace(f"/proc/{machine.namespaces.pid}/ns/net")
        machine.ip("link set lo up")
        self.install()

    def install(self) -> None:
        trio.run(Gate(Place(self.namespace, Path(), None)).apply, None)

    def set(self, until_s: float, clock: Callable[[], float] = time.monotonic) -> bool:
        return not trio.run(trio.to_thread.run_sync, set_gates, {self.namespace: until_s}, clock)

    def is_open(self) -> bool:
        with self.machine.socket(socket.AF_INET, socket.SOCK_DGRAM) as made:
            try:
                made.sendto(b"", ("127.0.0.1", 9))
            except PermissionError:
                return False
        return True


@pytest.fixture
def gated(tmp_path: Path) -> Iterator[Gated]:
    machine = Machine("gated", tmp_path / "log")
    yield Gated(machine)
    machine.close()


@pytest.mark.parametrize("descriptor_max", [900, 0], ids=["library", "program"])
def test_a_gate_is_closed_until_it_is_opened(
    gated: Gated, monkeypatch: pytest.MonkeyPatch, descriptor_max: int
) -> None:
    """Setting the namespace up again leaves it as it is."""
    monkeypatch.setattr(gate, "_DESCRIPTOR_MAX", descriptor_max)
    assert not gated.is_open()
    assert gated.set(math.inf)
    gated.install()
    assert gated.is_open()
    assert gated.set(CLOSED)
    assert not gated.is_open()


def test_the_kernel_closes_a_gate_in_time(gated: Gated) -> None:
    """A shorter lease replaces a longer one."""
    assert gated.set(1000, lambda: 0)
    assert gated.is_open()
    assert gated.set(0.6, lambda: 0)
    ends_s = time.monotonic() + 0.6
    until(lambda: time.monotonic() >= ends_s, "the lease ends")
    assert not gated.is_open()


def test_a_stall_before_the_ticket_is_loaded_opens_nothing(gated: Gated) -> None:
    """The ticket would outlast the lease."""
    assert not gated.set(1000, iter([0, 1]).__next__)
    assert not gated.is_open()


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_gate_opens_again_when_its_lease_returns(gated: Gated, tmp_path: Path, is_changed: bool) -> None:
    """The namespace was not removed in between. A router that the plan has changed meanwhile waits for its set-up."""
    router = Router("edge")
    switch = Switch(tmp_path, None, "host", NetworkPlan(routers={"edge": replace(router, snat=not is_changed)}), {})
    switch.sites["edge"] = NetworkNamespace(Place(gated.namespace, tmp_path, None), (), ())
    gates = Gates(switch)
    gates.leases = {"edge": math.inf}
    trio.run(gates.adopt, "edge")
    switch.sites["edge"].applied = (router, [])
    for leases, is_open in (({}, False), (gates.leases, not is_changed)):
        gates.leases = leases
        trio.run(gates.follow)
        assert gated.is_open() == is_open


def test_a_namespace_that_is_gone_counts_as_closed(tmp_path: Path) -> None:
    """It cannot be opened."""
    (tmp_path / "unmounted").touch()
    gone = [Namespace(str(tmp_path / name)) for name in ("missing", "unmounted")]
    assert not set_gates(dict.fromkeys(gone, CLOSED))
    assert set_gates(dict.fromkeys(gone, math.inf)).keys() == set(gone)
