"""The metadata service on real hosts. Its address is one of the test's own subnets, and no guest has a route out."""

from __future__ import annotations

import http.client
import json
import sys
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path

import pytest

from scheduler.drivers.network_plan import Metadata, Network, Route, Subnet
from scheduler.first_boot.guest import Guest, GuestAddress, GuestInterface
from scheduler.first_boot.metadata import Instance, metadata_documents
from scheduler.images.demo.build import GUEST_FILES
from scheduler.libvirt.network.metadata import CONNECTIONS_MAX, REQUEST_BYTES_MAX, answer
from scheduler.libvirt.network.taps import veth_name
from tests.scheduler.first_boot.test_drive import CLOUD_INIT, KEY, OTHER_KEY, needs_cloud_init
from tests.support.network_hosts import SILENCE_S, Machine, NetworkHosts, mac_of, needs_network_hosts, overlay, port
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

ADDRESS = "10.0.0.254"
SUBNETS = (Subnet("10.0.0.0/24", "", "10.0.0.2"), Subnet("fd00::/64", "", "fd00::2"))
PORTS = (port("web", "10.0.0.3", "fd00::3", filtered=True), port("db", "10.0.0.4"), port("bare", "10.0.0.5"))
LAN = overlay("lan", *PORTS, subnets=SUBNETS, domain="lab.test")
USER_DATA = bytes(range(256)) * 256
NAME = "/latest/meta-data/hostname"


def metadata_of(name: str, user_data: bytes = b"") -> Metadata:
    route = (ip_network("192.168.0.0/16"), ip_address("10.0.0.9"))
    address = GuestAddress(ip_interface("10.0.0.3/24"), ip_address("10.0.0.1"), (route,))
    nic = GuestInterface(mac_of(name), (address,), (ip_address("10.0.0.2"),), 1450, "lab.test")
    guest = Guest(f"0123456789abcdef0-{name}", name, (KEY, OTHER_KEY), user_data, (nic,))
    return Metadata(name, metadata_documents(guest, Instance(name, "demo", "r1z2", "small")))


def serve(hosts: NetworkHosts, network: Network = LAN, address: str = ADDRESS, user_data: bytes = USER_DATA) -> None:
    hosts.apply(hosts.plan(network, metadata_of("web", user_data), metadata_of("db"), metadata_address=address))


def get(guest: Machine, path: str, headers: dict[str, str] | None = None, address: str = ADDRESS) -> tuple[int, bytes]:
    """Status and body; the status is 0 if the connection is closed without an answer."""
    with closing(http.client.HTTPConnection(address)) as client, suppress(ConnectionError):
        client.sock = guest.connect("tcp", address, 80)
        client.request("GET", path, headers=headers or {})
        response = client.getresponse()
        return response.status, response.read()
    return 0, b""


@needs_cloud_init
def test_cloud_init_reads_both_forms(hosts: NetworkHosts) -> None:
    """OpenStack's data source, and EC2's with and without a token, find the same name, keys and user data."""
    serve(hosts)
    script = Path(__file__).with_name("read_metadata.py")
    found = json.loads(hosts[0].guest(LAN, "web").run(sys.executable, script, CLOUD_INIT, ADDRESS).stdout)
    same = {"hostname": "web", "keys": [KEY, OTHER_KEY], "user_data": USER_DATA.hex(), "zone": "z2"}
    assert found["openstack"] == {**same, "id": "0123456789abcdef0-web"}
    assert found["unknown"] == {**same, "id": "i-0123456789abcdef0", "has_token": False}
    assert found["aws"] == {**same, "id": "i-0123456789abcdef0", "has_token": True}
    assert found["ec2_address"] == "10.0.0.3"
    for wanted in ("10.0.0.3/24", "mtu 1450", "dns-nameservers 10.0.0.2", "dns-search lab.test", "192.168.0.0/16 gw"):
        assert wanted in found["interfaces"]


def test_a_guest_is_known_by_its_port_and_not_by_its_headers(hosts: NetworkHosts) -> None:
    """Also over IPv6, after a change and after a migration. A port without a server gets nothing."""
    serve(hosts)
    web, db, bare = (hosts[0].guest(LAN, each.id) for each in PORTS)
    claimed = {"X-Forwarded-For": "10.0.0.3", "X-Instance-ID": "web", "X-Neutron-Network-ID": "lan"}
    assert get(db, NAME, claimed) == (200, b"db")
    assert get(db, "/latest/user-data", claimed)[0] == 404
    assert get(bare, NAME, claimed) == (0, b"")
    assert get(web, NAME) == get(web, NAME, address="fd00::2") == (200, b"web")
    serve(hosts, user_data=b"new")
    web.move_to(hosts[1])
    assert get(web, "/openstack/latest/user_data") == (200, b"new")
    hosts[1].kill_agent()
    hosts[1].start_agent()
    serve(hosts)
    assert get(web, "/2009-04-04/user-data") == (200, USER_DATA)


def test_limits_hold_for_each_guest(hosts: NetworkHosts) -> None:
    """A guest with too many idle connections loses only its own service. Bad and large requests get an error."""
    serve(hosts)
    web, db = hosts[0].guest(LAN, "web"), hosts[0].guest(LAN, "db")
    for request, status in ((b"nonsense\r\n\r\n", b"400"), (b"GET /" + b"a" * REQUEST_BYTES_MAX, b"431")):
        with db.connect("tcp", ADDRESS, 80) as connection:
            connection.sendall(request)
            assert connection.recv(100).split()[1] == status
    with ExitStack() as stack:
        for _ in range(CONNECTIONS_MAX):
            stack.enter_context(web.connect("tcp", ADDRESS, 80))
        assert get(db, NAME) == (200, b"db")
        assert get(web, NAME) == (0, b"")
    until(lambda: get(web, NAME) == (200, b"web"), "closed connections no longer count")


def test_the_address_is_not_taken_from_a_port_that_has_it(hosts: NetworkHosts) -> None:
    """The setting may have changed after the port was made. Switched off, the service tells nothing."""
    serve(hosts, address="10.0.0.5")
    web, bare = hosts[0].guest(LAN, "db"), hosts[0].guest(LAN, "bare")
    bare.serve("tcp", 80)
    assert web.ask("tcp", "10.0.0.5", 80) == "bare sees 10.0.0.4"
    serve(hosts, address="")
    assert web.ask("tcp", "10.0.0.2", 80, timeout_s=SILENCE_S) == ""


def test_the_demo_guests_dhcp_client_finds_an_address_outside_its_subnet(hosts: NetworkHosts) -> None:
    """Its script sets the lease's MTU, routes, DNS server and search domain."""
    subnet = Subnet("10.0.0.0/25", "10.0.0.1", "10.0.0.2", routes=(Route("192.168.0.0/16", "10.0.0.9"),))
    serve(hosts, network := replace(LAN, subnets=(subnet, Subnet("10.0.0.128/25"))))
    db = hosts[0].guest(network, "db", configured=False)
    script = f"""
        cp {GUEST_FILES}/dhcp-lease /run; mkdir /run/bin; chmod +x /run/dhcp-lease
        ln -s "$(command -v busybox)" /run/bin/ifconfig
        PATH=$PATH:/run/bin busybox udhcpc -i eth0 -s /run/dhcp-lease -O mtu -O staticroutes -O search -q -n -t 20 >&2
        ip route; ip link show eth0; cat /run/resolv.conf
    """
    shown = db.run("sh", "-ec", script).stdout
    for wanted in (
        "default via 10.0.0.1",
        "192.168.0.0/16 via 10.0.0.9",
        "mtu 1450",
        "search lab.test\nnameserver 10.0.0.2",
    ):
        assert wanted in shown
    assert get(db, NAME) == (200, b"db")


@pytest.mark.parametrize(
    ("method", "path", "status", "body"),
    [
        ("GET", "/latest", 200, b"dynamic/\nmeta-data/\nuser-data"),
        ("GET", "/latest/meta-data/public-keys/", 200, b"0=key-0\n1=key-1"),
        ("GET", "/latest/meta-data/public-keys/1/", 200, b"openssh-key"),
        ("GET", "//2009-04-04//meta-data/placement/availability-zone?a=b", 200, b"z2"),
        ("GET", "/openstack/2012-08-10/vendor_data.json", 200, b"{}"),
        ("GET", "/openstack/1999-01-01/meta_data.json", 404, None),
        ("GET", "/latest/../latest/user-data", 404, None),
        ("POST", "/openstack/latest/password", 405, None),
        ("GET", "/latest/api/token", 405, None),
        ("PUT", "/latest/api/token", 400, None),
    ],
)
def test_paths(method: str, path: str, status: int, body: bytes | None) -> None:
    """Folders are listed, every known version has the same documents, and a token request needs its lifetime."""
    given = answer(metadata_of("web", b"data").documents, method, path)
    assert (given.status, given.body) == (status, body)


def test_an_address_that_changes_hands_never_gives_the_earlier_metadata(hosts: NetworkHosts) -> None:
    """The firewall follows the plan first, and the set-up can then fail before it reaches the metadata service."""
    serve(hosts)
    _, db, bare = (hosts[0].guest(LAN, each.id) for each in PORTS)
    bare.ip("link delete eth0")
    hosts[0].run("ip", "link", "delete", veth_name(mac_of("bare")))
    taken = replace(LAN, ports=(port("db", "10.0.0.3"), PORTS[2]))
    hosts.apply(hosts.plan(taken, metadata_of("db"), metadata_address=ADDRESS), check=False)
    db.ip("address flush dev eth0", "address add 10.0.0.3/24 dev eth0")
    assert get(db, NAME)[1] != b"web"
