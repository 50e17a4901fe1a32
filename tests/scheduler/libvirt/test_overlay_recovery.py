"""Servers on an overlay when a host or the records are lost: a controller over real hosts, with idle guests."""

from __future__ import annotations

import json
import math

import pytest
import trio

from scheduler.drivers.hypervisor import PowerAction, Refused
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.errors import ServiceError
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.calls.nics import SetNics
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.sites import namespace_of
from scheduler.networks import ports
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskState
from scheduler.requests import servers
from scheduler.requests.hosts import FenceHost
from scheduler.requests.networks import AddCard, CreateNetwork
from scheduler.requests.ports import CreatePort
from scheduler.requests.security_groups import DeleteSecurityGroup
from scheduler.requests.servers import AdoptVm
from tests.scheduler.libvirt.idle import domains_of, until
from tests.scheduler.libvirt.test_cloud import libvirt_cloud
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(2, networks=True) as made:
        trio.run(made.pool().storages.add, StorageSpec("nfs", StorageKind.SHARED, path=str(made.shared)))
        yield made


@pytest.fixture
async def cloud(hosts, tmp_path):
    """With the overlays `lan` and `back`. Another project has an overlay with the addresses of `lan`."""
    async with libvirt_cloud(hosts, tmp_path, lambda *question: True) as made:
        for name, project, number in (("theirs", "other", 0), ("lan", "demo", 0), ("back", "demo", 1)):
            subnet = NewSubnet(f"10.0.{number}.0/24", dhcp_asked=False)
            await made.ask(CreateNetwork(name, project, subnet=subnet, usual_on_libvirt=True))
        yield made


def host_with_guest(hosts):
    (host,) = (each for each in hosts.hosts if domains_of(each))
    return host


async def cards_of(cloud):
    return (await cloud.server("web")).status.cards


async def assert_connected(cloud, host, *networks):
    """The domain has one NIC on each of these networks, and each is a port of its network's bridge."""
    server, nics = (await cloud.server("web")).record, await cards_of(cloud)
    assert (server.state, [nic.network for nic in nics]) == (ServerState.ACTIVE, list(networks))
    assert set(host.virsh("domiflist", server.vm_uuid).split()[4::5]) == {nic.mac for nic in nics}
    for nic in nics:
        shown = host.run("bridge", "-netns", namespace_of("network", nic.network_id).name, "-json", "link").stdout
        assert port_device(nic.mac) in {each["ifname"] for each in json.loads(shown)}


async def lose_records(cloud):
    server_id = (await cloud.server("web")).record.id

    def lose(connection):
        store.remove(connection, ServerRecord, server_id)
        ports.release_server(connection, server_id)

    await cloud.controller.read(lose)
    cloud.controller.tools.claims.release([server_id])


async def test_a_server_whose_records_were_lost_is_adopted_with_its_nics(cloud, hosts):
    """Addresses name the networks, a standalone port is found by its MAC, and a refusal leaves the domain as it is."""
    port = await cloud.ask(CreatePort("kept", "demo", "lan", security_groups=()))
    await cloud.create("web", cards=(NewNic("back"), NewNic("", port=port.id), NewNic("lan")))
    host, before = host_with_guest(hosts), await cards_of(cloud)
    addresses = tuple(before[index].addresses[0].partition("/")[0] for index in (0, 2))
    domain = host.virsh("list", "--transient", "--id")
    await lose_records(cloud)
    await cloud.ask(DeleteSecurityGroup("default", "demo"))
    for project, given, groups, reason in (
        ("demo", (), ("default",), "give the NIC's address"),
        ("demo", addresses[:1], ("default",), "in the order of the NICs"),
        ("demo", (*addresses, "10.9.9.9"), ("default",), "fits none of the VM's networks"),
        ("demo", addresses, (), "--security-group"),
        ("other", ("10.0.0.8", "10.0.0.9"), ("default",), "in use by port"),
    ):
        with pytest.raises(ServiceError, match=reason):
            await cloud.ask(AdoptVm("", project, "hosts", "web", given, groups))
    await cloud.do(AdoptVm("", "demo", "hosts", "web", addresses, ("default",)))
    await assert_connected(cloud, host, "back", "lan", "lan")
    assert [(c.mac, c.addresses, c.security_groups) for c in await cards_of(cloud)] == [
        (c.mac, c.addresses, c.security_groups) for c in before
    ]
    assert host.virsh("list", "--transient", "--id") == domain


async def test_a_start_makes_the_nics_match_restored_records(cloud, hosts):
    """Since the database's backup, one NIC has gone and another has come."""
    await cloud.create("web", cards=(NewNic("lan"),))
    host, server = host_with_guest(hosts), (await cloud.server("web")).record
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    await host.agent.call(SetNics(server.id, (("02:00:00:00:00:01", SWITCHED),), "", 0))
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.START))
    await assert_connected(cloud, host, "lan")


async def test_a_server_restarts_elsewhere_although_its_host_died_while_it_got_a_nic(cloud, hosts):
    """The host has taken the NIC and reported it. The task is undone without that host, and the NIC's address is free."""
    await cloud.create("web", cards=(NewNic("lan"),), zone="")
    host = host_with_guest(hosts)
    (other,) = (each for each in hosts.hosts if each is not host)
    networking = cloud.controller.tools.pools.hypervisor("hosts").networking

    async def die_afterwards(*arguments):
        del networking.set_cards
        await networking.set_cards(*arguments)
        host.power_cut()
        raise Refused("the host has died")

    async def is_silent():
        return not all(each.live for each in (await cloud.controller.tools.pools.poll("hosts", fresh=True)).hosts)

    networking.set_cards = die_afterwards
    try:
        adding = await cloud.ask(AddCard("web", "demo", NewNic("back")))
        await until(is_silent)
        await cloud.ask(FenceHost(host.name, is_off=True))
        with trio.fail_after(TIMEOUT_S):
            await cloud.idle()
        assert (await cloud.controller.await_task(adding.task_id, math.inf)).state is TaskState.FAILED
        await assert_connected(cloud, other, "lan")
        refused = other.run("nft", "list", "set", "inet", "ringstead-tunnels", "stale0").stdout
        assert (await cards_of(cloud))[0].mac.replace(":", "").lstrip("0") in refused
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(host.power_on)
