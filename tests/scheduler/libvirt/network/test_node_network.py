"""The cluster's address and a drill's cut, in the kernels of three machines."""

import socket
import time
from functools import partial

import pytest

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.calls.node_network import CutOff, HoldAddress, ProbeAddress
from scheduler.libvirt.network import cluster_address
from scheduler.libvirt.network.drill import cut_script
from scheduler.libvirt.network.namespaces import Namespace
from tests.support.hosts import needs_hosts
from tests.support.namespaces import Network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, needs_hosts]


@pytest.fixture
def machines(tmp_path):
    with Network(tmp_path, 3) as network:
        for machine in network.machines:
            inside = Namespace(machine.namespace)
            machine.run(partial(inside.batch, "ip", f"address add fd00::{machine.number + 1}/64 dev eth0 nodad"))
        yield network.machines


def call(machine, request):
    handler = cluster_address.hold_address if isinstance(request, HoldAddress) else cluster_address.probe_address
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster_address, "HOST", Namespace(machine.namespace))
        return machine.run(partial(handler, None, request, None))


def reaches(machine, address, ports=(0, 9)) -> bool:
    """A refused connection is an answer."""
    with Namespace(machine.namespace).entered(), pytest.raises(OSError) as failed:  # noqa: PT011
        socket.create_connection((address, ports[1]), 0.5, ("", ports[0]))
    return failed.type is ConnectionRefusedError


@pytest.mark.parametrize("version", [4, 6])
def test_clients_follow_the_address_and_the_kernel_ends_it(machines, version):
    """The client has the first holder's MAC until the second one announces its own."""
    one, two, client = machines
    address = "fd00::100" if version == 6 else f"{one.address.rpartition('.')[0]}.100"
    assert not call(client, ProbeAddress(address))
    call(one, HoldAddress(address, time.monotonic() + 60))
    assert call(client, ProbeAddress(address))
    call(one, HoldAddress(address))
    assert not reaches(client, address)
    call(two, HoldAddress(address, time.monotonic() + 6))
    assert reaches(client, address)
    until(lambda: not reaches(client, address), "the address expires", timeout_s=30)


def test_only_a_free_address_on_its_network_is_held(machines):
    """A machine's own address would otherwise expire."""
    one, two, _ = machines
    broadcast = f"{one.address.rpartition('.')[0]}.255"
    for address, reason in (
        (one.address, "of its device eth0"),
        ("192.0.2.1", "none of its"),
        (broadcast, "none of its"),
    ):
        with pytest.raises(Refused, match=reason):
            call(one, HoldAddress(address))
    assert reaches(two, one.address)


def test_the_kernel_ends_a_cut(machines):
    """Until then, only clients and the drill's own connection get through."""
    one, two, client = machines
    machine_rules = cut_script(CutOff((two.address, "fd00::99"), 5, (6200, 40000)))
    one.run(partial(Namespace(one.namespace).nft, machine_rules))
    assert not reaches(two, one.address)
    assert not reaches(one, two.address)
    assert reaches(two, one.address, (40000, 6200))
    assert reaches(client, one.address)
    until(lambda: reaches(two, one.address), "the cut ends", timeout_s=30)
