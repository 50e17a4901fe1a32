"""The controller's list of compute hosts."""

from pathlib import Path

import pytest

from ringstead.node.hosts import Endpoints, HostPorts
from ringstead.node.record import Member as Node
from ringstead.node.record import Place, Record
from ringstead.services.controller.own_hosts import HostList
from ringstead.settings.hosts_file import write_hosts
from scheduler.drivers.hypervisor import Unreachable
from scheduler.libvirt.controller.hosts import Member
from scheduler.networks.nodes import Nodes

DAMAGED = ["", "[hosts", "hosts = 1", "[hosts]\na = 1", '[hosts]\na = ""', '[hosts]\na = "no port"']


def test_the_list_follows_its_file(tmp_path: Path) -> None:
    """Hosts come and go, and a socket's path is relative to the file."""
    hosts = HostList(path := tmp_path / "hosts.toml")
    write_hosts(path, {"a.example": "[2001:db8::1]:6300", "b": "unix:run/b.sock"})
    assert hosts() == [Member("a.example", "[2001:db8::1]:6300"), Member("b", f"unix:{tmp_path}/run/b.sock")]
    write_hosts(path, {})
    assert hosts() == []


@pytest.mark.parametrize("text", [None, *DAMAGED])
def test_a_file_that_cannot_be_read_is_not_an_empty_list(tmp_path: Path, text: str | None) -> None:
    """A running controller keeps its last list, and a new one says that it does not know."""
    hosts = HostList(path := tmp_path / "hosts.toml")
    write_hosts(path, {"a": "192.0.2.1:6300"})
    before = hosts()
    path.unlink()
    if text is not None:
        path.write_text(text)
    assert hosts() == before == [Member("a", "192.0.2.1:6300")]
    with pytest.raises(Unreachable, match=r"hosts\.toml"):
        HostList(path)()


def test_a_controller_without_the_setting_does_not_know_the_hosts() -> None:
    """It may share a database with one that has added the pool."""
    with pytest.raises(Unreachable, match="hosts_file"):
        HostList(None)()


def test_all_nodes_addresses_reach_the_controller(tmp_path):
    """Also those of nodes that are no hosts or have entered none, and the cluster's. A node that has left is left out."""
    record = Record(3, members=tuple(Node(n, n, Place(f"192.0.2.{n}", 6200, 1, n)) for n in (1, 2)))
    entered = {1: Endpoints(("2001:db8::1",), (443, 8081)), 3: Endpoints(("192.0.2.3",), (80,))}
    stored = HostPorts.loads(HostPorts(address="192.0.2.9", endpoints=entered).dumps())
    assert stored.endpoints == entered
    hosts = HostList(path := tmp_path / "hosts.toml", (8080,))
    assert hosts.nodes() is None
    write_hosts(path, {})
    assert hosts.nodes() == Nodes({}, (8080,))
    write_hosts(path, {}, *stored.all_endpoints(record), stored.proxies(record))
    addresses = {"n1": ("192.0.2.1", "2001:db8::1"), "n2": ("192.0.2.2",), "the cluster": ("192.0.2.9",)}
    assert hosts.nodes() == Nodes(addresses, (443, 8081), (("192.0.2.1", 443),))
