"""A server's former host, which still runs its guest with the old plan. Real agents and packets."""

from dataclasses import replace

import pytest

from tests.scheduler.libvirt.network.leases.test_runner import EDGE, GATEWAY, LAN, reaches, with_router
from tests.support.network_hosts import SILENCE_S, Guest, NetworkHosts, needs_network_hosts, port
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_network_hosts]


def with_stale(hosts: NetworkHosts, guest: Guest):
    stale = (guest.port.mac,)
    return tuple(
        replace(each, stale_macs=stale) if each.id == guest.host.name else each for each in hosts.cluster.hosts
    )


def test_only_the_restarted_guest_answers(hosts: NetworkHosts) -> None:
    """It is reached before it has sent anything. The former host's other guests keep their network."""
    lan = replace(LAN, ports=(*LAN.ports, port("other", "10.0.0.9")))
    hosts.apply(hosts.plan(lan))
    old, other, client = hosts[0].guest(lan, "g0"), hosts[0].guest(lan, "other"), hosts[2].guest(lan, "g2")
    old.serve("udp", 7)
    client.serve("udp", 7)
    assert client.ask("udp", "10.0.0.2", 7) == "g0 sees 10.0.0.4"

    fenced = hosts.plan(lan, hosts=with_stale(hosts, old))
    hosts.apply(fenced, to=hosts.hosts[1:])
    assert old.ask("udp", "10.0.0.4", 7, timeout_s=SILENCE_S) == ""
    assert client.ask("udp", "10.0.0.2", 7, timeout_s=SILENCE_S) == ""
    new = hosts[1].guest(lan, "g0")
    new.name = "new"
    new.serve("udp", 7)
    assert client.ask("udp", "10.0.0.2", 7) == "new sees 10.0.0.4"
    assert other.ask("udp", "10.0.0.4", 7) == "g2 sees 10.0.0.9"

    hosts.apply(fenced)
    assert other.ask("udp", "10.0.0.2", 7) == "new sees 10.0.0.9"


@full_size_only
def test_the_former_host_loses_its_router(hosts: NetworkHosts) -> None:
    """Although its network agent still runs and reaches the others."""
    old, *far = with_router(hosts)
    hosts.apply(hosts.plan(LAN, EDGE, hosts=with_stale(hosts, old)), to=[each.host for each in far])
    until(lambda: any(each.host.status().active for each in far), "another host runs the router")
    until(lambda: all(reaches(each, GATEWAY) for each in far), "the router answers")
    assert not reaches(old, GATEWAY)


@full_size_only
@pytest.mark.parametrize("missing", range(3))
def test_a_router_starts_with_any_two_hosts_after_a_power_cut(hosts: NetworkHosts, missing: int) -> None:
    """Nobody fences the third."""
    hosts.apply(hosts.plan(LAN, EDGE))
    hosts.holder("edge")
    back = [each for each in hosts.hosts if each is not hosts[missing]]
    for host in hosts.hosts:
        host.power_cut()
    for host in back:
        host.power_on()
    hosts.apply(hosts.plan(LAN, EDGE), to=back)
    assert hosts.holder("edge") in back
