"""Networks between hosts, with real packets: what the agent sets up, keeps and removes."""

import json
from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import NextHost, TryAgain
from scheduler.drivers.network_plan import NetworkPlan, Subnet, difference
from scheduler.libvirt.calls.networks import ApplyPlan, Identity, ListPlugged, PlugPorts, tap_name
from scheduler.libvirt.network.local import UPLINK
from tests.support.network_hosts import SILENCE_S, exchange, mac_of, needs_network_hosts, overlay, port, provider
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

LAN = overlay("lan", port("a", "10.0.0.2", "fd00::2"), port("b", "10.0.0.3", "fd00::3"))


def two_guests(hosts):
    hosts.apply(hosts.plan(LAN))
    a, b = hosts[0].guest(LAN, "a"), hosts[1].guest(LAN, "b")
    b.serve("tcp", 80)
    return a, b


def devices_of(host):
    return {link["ifname"]: link for link in json.loads(host.run("ip", "-json", "link").stdout)}


def test_networks_with_the_same_addresses_stay_apart(hosts):
    """Each guest reaches its own network's neighbour on another host, by IPv4 and IPv6, with packets of the full MTU."""
    other = overlay("other", port("c", "10.0.0.2"), port("d", "10.0.0.3"), port("e", "10.0.0.4"))
    a, _ = two_guests(hosts)
    hosts.apply(hosts.plan(LAN, other))
    c = hosts[0].guest(other, "c")
    for name in "de":
        hosts[1].guest(other, name).serve("tcp", 80)
    assert a.ask("tcp", "10.0.0.3", 80) == "b sees 10.0.0.2"
    assert a.ask("tcp", "fd00::3", 80) == "b sees fd00::2"
    assert c.ask("tcp", "10.0.0.3", 80) == "d sees 10.0.0.2"
    assert a.ask("tcp", "10.0.0.4", 80, timeout_s=SILENCE_S) == ""
    with a.connect("tcp", "10.0.0.3", 80) as connection:
        connection.sendall(bytes(20_000))
        assert connection.recv(15) == b"b sees 10.0.0.2"
    assert hosts[2].run("ip", "netns").stdout == ""


def test_a_guest_cannot_reach_its_host(hosts):
    """The host does not answer at its own address, even if the guest takes it for a neighbour."""
    lan = overlay("lan", port("a", "10.231.0.99", anti_spoofing=False), subnets=(Subnet("10.231.0.0/16"),))
    hosts.apply(hosts.plan(lan))
    a = hosts[0].guest(lan, "a")
    a.ask("udp", hosts[0].address, 9, timeout_s=SILENCE_S)
    assert "lladdr" not in a.run("ip", "neighbour", "show", hosts[0].address).stdout


def test_a_provider_network_joins_the_bridge_and_leaves_it_as_it_was(hosts):
    """A guest reaches a machine outside. The host's devices are the same before and after."""
    before = devices_of(hosts[0])
    office = provider("office", port("a", "192.0.2.2"), subnets=(Subnet("192.0.2.0/24"),), mtu=1400)
    hosts.apply(hosts.plan(office))
    hosts.outsider("printer", "192.0.2.9/24").serve("tcp", 80)
    assert hosts[0].guest(office, "a").ask("tcp", "192.0.2.9", 80) == "printer sees 192.0.2.2"
    assert devices_of(hosts[0])["br0"] == before["br0"]
    hosts.clear()
    assert devices_of(hosts[0]) == before
    assert hosts[0].run("ip", "netns").stdout == ""


def test_a_missing_device_is_named(hosts):
    """The server is refused, and other networks go on."""
    office = provider("office", port("x", "10.0.0.2"), device="br7")
    a, _ = two_guests(hosts)
    hosts.apply(hosts.plan(LAN, office))
    with pytest.raises(NextHost, match="no device br7"):
        hosts[0].call(PlugPorts("x", (mac_of("x"),)))
    assert a.ask("tcp", "10.0.0.3", 80)
    hosts[0].call(PlugPorts("x", ()))
    assert hosts[0].status().problems == {}


def test_traffic_outlives_the_agent(hosts):
    """A connection goes on while the agent is dead, and the new agent makes no device again."""
    a, b = two_guests(hosts)
    connection, before = a.connect("tcp", "10.0.0.3", 80), b.host.run_in("network", "lan", "ip", "-o", "link")
    b.host.kill_agent()
    assert exchange(connection)
    b.host.start_agent()
    hosts.apply(hosts.plan(LAN))
    assert exchange(connection)
    assert b.host.call(ListPlugged()) == {"b": (mac_of("b"),)}
    assert b.host.run_in("network", "lan", "ip", "-o", "link") == before


@pytest.mark.parametrize("damage", ["uplink", "port", "namespace"])
def test_what_is_half_done_is_finished(hosts, damage):
    """A new agent completes a device that is down, and a namespace that was not mounted."""
    a, b = two_guests(hosts)
    b.host.kill_agent()
    if damage == "namespace":
        b.host.run_in("network", "lan", "ip", "link", "delete", "group", "1")
        b.host.run("umount", "/run/netns/ringstead-network-lan")
    else:
        name = UPLINK if damage == "uplink" else "p" + mac_of("b").replace(":", "")
        b.host.run_in("network", "lan", "ip", "link", "set", name, "down", "nomaster")
    b.host.start_agent()
    until(lambda: a.ask("tcp", "10.0.0.3", 80, timeout_s=1), b.host.log.read_text)


def test_a_port_works_only_for_its_server(hosts):
    """A tap is refused to another server, and is cut off when its port goes to one."""
    a, _ = two_guests(hosts)
    with pytest.raises(TryAgain, match="knows no port"):
        hosts[2].call(PlugPorts("intruder", (mac_of("a"),)))
    taken = replace(LAN, ports=(replace(LAN.ports[0], owner_id="next"), LAN.ports[1]))
    hosts.apply(hosts.plan(taken))
    assert a.ask("tcp", "10.0.0.3", 80, timeout_s=SILENCE_S) == ""
    hosts.apply(hosts.plan(LAN))
    assert a.ask("tcp", "10.0.0.3", 80)


def test_a_stalled_controller_undoes_nothing(hosts):
    """A change for an earlier plan is refused."""
    base = hosts[0].status().serial
    [status, *_] = hosts.apply(hosts.plan(LAN))
    late = ApplyPlan(difference(NetworkPlan(), hosts.plan()), base, base + 9, whole=True, identity=Identity("host-1"))
    answer = hosts[0].call(late)
    assert (answer.accepted, answer.serial) == (False, status.serial)


def test_after_a_boot_no_guest_starts_with_old_rules(hosts):
    """The host has kept its plan, but makes taps only once a controller has confirmed it."""
    [status, *_] = hosts.apply(hosts.plan(LAN))
    hosts[0].power_cut()
    hosts[0].power_on()
    assert hosts[0].status().serial == status.serial
    with pytest.raises(TryAgain, match="since it booted"):
        hosts[0].call(PlugPorts("a", (mac_of("a"),)))
    hosts.apply(hosts.plan(LAN))
    hosts[0].call(PlugPorts("a", (mac_of("a"),)))
    assert "UP" in devices_of(hosts[0])[tap_name(mac_of("a"))]["flags"]
    assert " user root" in hosts[0].run("ip", "-details", "link", "show", tap_name(mac_of("a"))).stdout
    hosts[0].call(PlugPorts("a", ()))
    assert tap_name(mac_of("a")) not in devices_of(hosts[0])


def test_a_vlan_carries_its_network_between_hosts_and_to_the_switch(hosts):
    """Another tag with the same addresses stays apart. The host's own device is as it was afterwards."""
    if not hosts[0].status().makes_vlans:
        pytest.skip("this kernel has no VLAN devices")
    before = devices_of(hosts[0])
    one = provider("one", port("a", "10.0.0.2"), port("b", "10.0.0.3"), vlan=100)
    other = provider("other", port("c", "10.0.0.4"), vlan=101)
    hosts.apply(hosts.plan(one, other))
    a, b, c = hosts[0].guest(one, "a"), hosts[1].guest(one, "b"), hosts[1].guest(other, "c")
    printer = hosts.outsider("printer")
    printer.ip("link add link eth0 name tagged up type vlan id 100", "address add 10.0.0.9/24 dev tagged")
    for machine in (b, c, printer):
        machine.serve("tcp", 80)
    assert a.ask("tcp", "10.0.0.3", 80) == "b sees 10.0.0.2"
    assert a.ask("tcp", "10.0.0.9", 80) == "printer sees 10.0.0.2"
    assert a.ask("tcp", "10.0.0.4", 80, timeout_s=SILENCE_S) == ""
    hosts.clear()
    assert devices_of(hosts[0]) == before
