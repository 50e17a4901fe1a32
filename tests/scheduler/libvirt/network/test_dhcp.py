"""DHCP, DNS and router advertisements on real hosts, asked by ISC's DHCP client, the kernel and the C library's resolver."""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from dataclasses import replace
from importlib import resources

import pytest

from scheduler.drivers.network_plan import Interface, Network, Port, Route, Router, Subnet, autoconfigured
from scheduler.libvirt.network.dns_relay import name_servers
from scheduler.libvirt.network.sites import namespace_of
from scheduler.networks.addresses import link_local
from tests.support.frames import packet_socket, waiting_frames
from tests.support.network_hosts import (
    Guest,
    Machine,
    NetworkHost,
    NetworkHosts,
    mac_of,
    needs_network_hosts,
    overlay,
    port,
)
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

V4 = Subnet("10.0.0.0/24", "10.0.0.1", "10.0.0.2")
V6 = Subnet("fd00::/64", "fd00::1", "fd00::2")
WEB = port("web", "10.0.0.3", "fd00::3", hostname="web", filtered=True)
DB = port("db", "10.0.0.4", "fd00::4", hostname="db", filtered=True)
FORWARDER = "10.231.0.53"
ASKED = "subnet-mask, routers, domain-name, domain-name-servers, domain-search, host-name, interface-mtu, routes"
CLIENT = f"""
    printf 'option routes code 121 = array of unsigned integer 8;
        request {ASKED}, dhcp6.name-servers, dhcp6.domain-search; send host-name "claimed"; initial-delay 0;' >/run/dhcp.conf
    printf '#!/bin/sh\\nenv >/run/lease\\n' >/run/script; chmod +x /run/script; touch /run/dhcp.leases
    dhclient "$0" -1 -cf /run/dhcp.conf -sf /run/script -lf /run/dhcp.leases -pf /run/dhcp.pid eth0 >&2
    until [ -s /run/dhcp.pid ]; do sleep 0.01; done; kill "$(cat /run/dhcp.pid)"; rm /run/dhcp.pid; cat /run/lease
"""


def lan(*ports: Port, subnets: tuple[Subnet, ...] = (V4, V6)) -> Network:
    return overlay("lan", *ports, subnets=subnets, domain="lab.test")


def lease_of(guest: Guest, version: int = 4) -> dict[str, str]:
    """What the client was given. It changes nothing in the guest. A second call asks for the same lease again."""
    lines = guest.run("sh", "-ec", CLIENT, f"-{version}").stdout.splitlines()
    return dict(line.removeprefix("new_").split("=", 1) for line in lines if line.startswith("new_"))


def resolve(guest: Machine, key: str, *, server: str = "10.0.0.2", tcp: bool = False, version: int = 4) -> list[str]:
    """The address of a name or the name of an address, as a list that is empty if there is none."""
    is_address = key[0].isdigit() or ":" in key
    script = f"""
        echo nameserver {server} >/run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf
        RES_OPTIONS="timeout:30{" use-vc" * tcp}" getent -s dns {"hosts" if is_address else f"ahostsv{version}"} {key}
    """
    done = guest.run("unshare", "--mount", "sh", "-ec", script, check=False)
    assert done.returncode in (0, 2), done.stderr
    return sorted({line.split()[is_address] for line in done.stdout.splitlines()})


def dnsmasq_pids(host: NetworkHost) -> list[str]:
    pids = host.run("ip", "netns", "pids", namespace_of("network", "lan").name).stdout.split()
    return [pid for pid in pids if host.run("cat", f"/proc/{pid}/comm", check=False).stdout == "dnsmasq\n"]


def test_a_lease_leads_to_a_gateway_outside_the_subnet(hosts: NetworkHosts) -> None:
    """The route to the gateway itself comes first, and the demo image's script makes a default route of it."""
    network = lan(WEB, subnets=(replace(V4, gateway="192.0.2.254"),))
    hosts.apply(hosts.plan(network))
    guest = hosts[0].guest(network, "web", configured=False)
    assert lease_of(guest)["routes"].startswith("32 192 0 2 254 0 0 0 0 ")
    script = resources.files("scheduler.images.demo").joinpath("guest/dhcp-lease").read_text()
    client = """
        printf %s "$0" >/run/lease-script; chmod +x /run/lease-script
        busybox udhcpc -i eth0 -s /run/lease-script -O staticroutes -fnq
    """
    guest.run("sh", "-ec", client, script)
    assert "via 192.0.2.254 dev eth0" in guest.run("ip", "route", "get", "198.51.100.1").stdout


def test_a_guest_gets_its_fixed_lease_with_routes_and_mtu(hosts: NetworkHosts) -> None:
    """The classless routes have the subnet's own, the one to the metadata address, and the default route."""
    subnet = replace(V4, routes=(Route("192.168.0.0/16", "10.0.0.9"),))
    network = lan(WEB, DB, subnets=(subnet, V6))
    hosts.apply(hosts.plan(network, metadata_address="10.0.1.254"))
    lease = lease_of(hosts[0].guest(network, "web", configured=False))
    assert {
        "ip_address": "10.0.0.3",
        "subnet_mask": "255.255.255.0",
        "routers": "10.0.0.1",
        "interface_mtu": "1450",
        "domain_name_servers": "10.0.0.2",
        "domain_name": "lab.test",
        "domain_search": "lab.test.",
        "host_name": "web",
        "dhcp_server_identifier": "10.0.0.2",
        "routes": "16 192 168 10 0 0 9 32 10 0 1 254 10 0 0 2 0 10 0 0 1",
    }.items() <= lease.items()


def test_each_subnet_has_its_own_options(hosts: NetworkHosts) -> None:
    """A subnet without a gateway names no router, and a subnet's own DNS servers go to the guest. No name is a keyword."""
    other = Subnet("10.0.5.0/24", "", "10.0.5.1", dns=("10.0.5.53", "fd00::53"))
    network = lan(WEB, port("far", "10.0.5.2", hostname="ignore"), subnets=(V4, V6, other))
    hosts.apply(hosts.plan(network))
    lease = lease_of(hosts[0].guest(network, "far", configured=False))
    assert (lease["ip_address"], lease["domain_name_servers"]) == ("10.0.5.2", "10.0.5.53")
    assert not lease.keys() & {"routers", "routes"}


def test_a_freed_address_goes_to_its_next_port(hosts: NetworkHosts) -> None:
    """The lease of a deleted server does not keep the next one from its address."""
    network = lan(WEB, DB)
    hosts.apply(hosts.plan(network))
    hosts[0].guest(network, "db")
    assert lease_of(hosts[0].guest(network, "web", configured=False))["ip_address"] == "10.0.0.3"
    hosts.apply(hosts.plan(lan(DB)))
    hosts.apply(hosts.plan(network := lan(DB, port("new", "10.0.0.3"))))
    assert lease_of(hosts[0].guest(network, "new", configured=False))["ip_address"] == "10.0.0.3"


def test_a_migrated_guest_keeps_its_leases(hosts: NetworkHosts) -> None:
    """Its new host confirms both, as the same server."""
    hosts.apply(hosts.plan(network := lan(WEB)))
    web = hosts[0].guest(network, "web", configured=False)
    keys = ("ip_address", "dhcp_server_identifier", "ip6_address", "dhcp6_server_id")
    before = lease_of(web) | lease_of(web, 6)
    assert (before["ip6_address"], before["dhcp6_name_servers"]) == ("fd00::3", "fd00::2")
    assert before["dhcp6_domain_search"] == "lab.test."
    web.move_to(hosts[1])
    after = lease_of(web) | lease_of(web, 6)
    assert [after[key] for key in keys] == [before[key] for key in keys]


def test_an_ipv6_guest_learns_prefix_and_mtu_and_takes_only_a_router_for_its_default_route(hosts: NetworkHosts) -> None:
    """The host that serves DHCP is no router, and the guest makes up no address of its own."""

    def routes() -> dict[str, str]:
        shown = json.loads(web.run("ip", "-6", "-json", "route").stdout)
        return {each["dst"]: each.get("gateway", "") for each in shown}

    network = lan(WEB, port("edge", "fd00::1", anti_spoofing=False))
    hosts.apply(hosts.plan(network))
    web = hosts[0].guest(network, "web", configured=False)
    until(lambda: "fd00::/64" in routes(), routes)
    assert "default" not in routes()
    assert web.run("cat", "/proc/sys/net/ipv6/conf/eth0/mtu").stdout == "1450\n"
    inside = Interface("lan", mac_of("edge"), ("fd00::1/64",), advertised=(V6,))
    hosts.apply(hosts.plan(network, Router("edge", inside=(inside,))))
    until(lambda: routes().get("default") == link_local(mac_of("edge")), routes)
    assert lease_of(web, 6)["ip6_address"] == "fd00::3"
    assert not web.run("ip", "-6", "address", "show", "scope", "global").stdout


def test_a_router_answers_a_solicitation(hosts: NetworkHosts) -> None:
    """A guest that boots need not wait minutes for the advertisement that goes to all."""
    network = lan(WEB, port("edge", "fd00::1", anti_spoofing=False))
    inside = Interface("lan", mac_of("edge"), ("fd00::1/64",), advertised=(V6,))
    hosts.apply(hosts.plan(network, Router("edge", inside=(inside,))))
    web = hosts[0].guest(network, "web", configured=False)
    frames, raw = packet_socket(web), web.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
    ends = bytes.fromhex((mac_of("web") + mac_of("edge")).replace(":", ""))

    def is_answered() -> bool:
        with suppress(OSError):  # the guest may have no link-local address yet
            raw.sendto(b"\x85".ljust(8, b"\0"), ("ff02::2", 0))
        return any(each.startswith(ends) and each[54:55] == b"\x86" for each in waiting_frames(frames))

    until(is_answered, "an advertisement for this guest arrives", timeout_s=60)


def test_a_guest_makes_its_own_address_by_slaac(hosts: NetworkHosts) -> None:
    """It is the one that the controller records, so anti-spoofing lets it through."""
    own = autoconfigured(V6.cidr, mac_of("web"))
    hosts.apply(hosts.plan(network := lan(replace(WEB, addresses=(own,)), subnets=(replace(V6, slaac=True),))))
    web = hosts[0].guest(network, "web", configured=False)
    until(lambda: f"{own}/64" in web.run("ip", "address").stdout, "the guest has its address")
    assert resolve(web, own, server="fd00::2") == ["web.lab.test"]


def test_all_ports_resolve_and_changes_need_no_restart(hosts: NetworkHosts) -> None:
    """Forward and reverse, with and without the domain, also for ports on other hosts."""
    hosts.apply(hosts.plan(network := lan(WEB, DB, port("bare", "10.0.0.9"))))
    web = hosts[0].guest(network, "web")
    pids = dnsmasq_pids(hosts[0])
    assert resolve(web, "db") == resolve(web, "db.lab.test", tcp=True) == ["10.0.0.4"]
    assert resolve(web, "db.lab.test", server="fd00::2", version=6) == ["fd00::4"]
    assert resolve(web, "10.0.0.4") == resolve(web, "fd00::4") == ["db.lab.test"]
    assert resolve(web, "10.0.0.9") == ["host-10-0-0-9.lab.test"]
    hosts.apply(hosts.plan(network := lan(WEB, replace(DB, hostname="sql"), port("new", "10.0.0.5"))))
    until(lambda: resolve(web, "sql") == ["10.0.0.4"], "the new name resolves")
    assert resolve(web, "db.lab.test") == resolve(web, "10.0.0.9") == []
    assert lease_of(hosts[0].guest(network, "new", configured=False))["ip_address"] == "10.0.0.5"
    assert resolve(web, "claimed.lab.test") == []
    assert dnsmasq_pids(hosts[0]) == pids


def test_other_names_are_forwarded_and_the_networks_own_are_not(hosts: NetworkHosts) -> None:
    """Over UDP and TCP, past a forwarder that is down. The subnet's own DNS server is never asked by the host."""
    outside = hosts.outsider("dns", f"{FORWARDER}/16", "10.231.0.54/16")
    answers = ("--address=/#/192.0.2.7", "--host-record=outside.test,10.0.0.77")
    alone = ("--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--pid-file=", "--log-facility=/dev/null")
    outside.run("dnsmasq", *alone, "--bind-interfaces", f"--listen-address={FORWARDER}", *answers)
    network = lan(WEB, subnets=(replace(V4, dns=(FORWARDER,)), V6))
    hosts.apply(hosts.plan(network, dns_forwarders=("10.231.0.54",)))
    web = hosts[0].guest(network, "web")
    assert resolve(web, "a.example.test") == []
    hosts.apply(hosts.plan(network, dns_forwarders=("10.231.0.54", FORWARDER)))
    assert resolve(web, "b.example.test", tcp=True) == resolve(web, "c.example.test") == ["192.0.2.7"]
    assert resolve(web, "unknown.lab.test") == resolve(web, "10.0.0.77") == []


def test_dnsmasq_outlives_the_agent_and_is_restarted_when_it_dies(hosts: NetworkHosts) -> None:
    """It runs without root. The next agent adopts it, and stops it when DHCP is switched off."""
    hosts.apply(plan := hosts.plan(network := lan(WEB, DB)))
    host = hosts[0]
    web = host.guest(network, "web")
    [first] = dnsmasq_pids(host)
    until(lambda: host.run("stat", "--format=%u", f"/proc/{first}").stdout != "0\n", "dnsmasq gives up root")
    host.kill_agent()
    assert resolve(web, "db") == ["10.0.0.4"]
    host.start_agent()
    hosts.apply(plan)
    assert dnsmasq_pids(host) == [first]
    host.run("sh", "-c", f"kill -9 {first}")
    until(lambda: set(dnsmasq_pids(host)) - {first}, "dnsmasq is restarted")
    until(lambda: resolve(web, "db") == ["10.0.0.4"], "it answers")
    hosts.apply(hosts.plan(lan(WEB, DB, subnets=(Subnet(V4.cidr), Subnet(V6.cidr)))))
    assert dnsmasq_pids(host) == []
    assert "inet" not in host.run_in("network", "lan", "ip", "address", "show", "bridge0")


def test_the_hosts_name_servers_are_read_from_resolv_conf() -> None:
    """Comments and names are passed over, and only three count."""
    text = "# nameserver 192.0.2.9\nnameserver dead.example\nnameserver 192.0.2.1 # a\nnameserver fe80::1%eth0\n"
    assert name_servers(text + "nameserver ::1\nnameserver 192.0.2.4") == ["192.0.2.1", "fe80::1%eth0", "::1"]
