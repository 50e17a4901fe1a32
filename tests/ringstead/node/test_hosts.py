"""The list of compute hosts, and a host's settings."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from ringstead.errors import ConfigError, RingsteadError
from ringstead.node.addresses import at_address
from ringstead.node.approval import Survey
from ringstead.node.compute import with_compute
from ringstead.node.hosts import HostPorts, HostReport
from ringstead.node.pending import pending_changes
from ringstead.node.planning import first_ring, plan_change
from ringstead.node.protocol import Report
from ringstead.node.record import NewDisk, Place, Record
from ringstead.node.run import check_ring_port
from ringstead.node.settings import inheritable, settings_of
from ringstead.node.state import Node
from ringstead.settings.cluster_key import make_cluster_key
from ringstead_common.text import toml_document

RECORD = (
    Record(3).with_node(Place("192.0.2.1", 6200, 1, 1), [NewDisk("a", 1)]).with_node(Place("192.0.2.2", 7200, 1, 2), [])
)
FIRST, HOST = RECORD.members
RING = first_ring(RECORD, 6, 1)


def test_the_list_follows_the_cluster_record() -> None:
    """A new address and a departure count although the list itself was not changed, as by a node of release 0.2."""
    hosts = HostPorts.loads(HostPorts.loads(None).with_node(HOST, is_host=True).dumps())
    assert hosts.addresses(RECORD) == {"n2": "192.0.2.2:7300"}
    assert hosts.addresses(RECORD.with_member(at_address(HOST, "2001:db8::2"))) == {"n2": "[2001:db8::2]:7300"}
    assert hosts.addresses(RECORD.without(HOST.number)) == {}
    assert hosts.with_node(HOST, is_host=False) == HostPorts()


def test_a_node_without_disks_waits_for_no_approval() -> None:
    """The ring has nothing to do with it."""
    assert pending_changes(RECORD, RING) is None
    assert plan_change(RECORD.members, 3, [RING]) is None


@pytest.mark.parametrize(
    ("host", "why"),
    [
        (HostReport("kvm", server_count=1), "ringstead host evacuate n2"),
        (HostReport("kvm", disk_count=2), r"local disks \(2\)"),
        (HostReport(problem="libvirt is down"), "may still have servers"),
    ],
)
def test_a_host_leaves_only_when_it_is_empty(host: HostReport, why: str) -> None:
    """`--dead` does not help for one that answers, and is needed for one that does not."""
    report = Report("0.3", False, [], {}, host=host)
    found = Survey(RECORD, (RING,), {}, {2: report}, {2})
    with pytest.raises(RingsteadError, match=why):
        found.without(HOST, None, dead=True)
    with pytest.raises(RingsteadError, match="fence it and add --dead"):
        replace(found, reports={}).without(HOST, None, dead=False)
    assert replace(found, reports={}).without(HOST, None, dead=True) == (FIRST,)
    assert replace(found, reports={2: replace(report, host=HostReport("kvm"))}).without(HOST, None, dead=False) == (
        FIRST,
    )


def test_other_nodes_see_nothing_that_release_0_2_refuses(tmp_path: Path) -> None:
    """Neither in the node.toml of a node that is no host, nor in what a host hands to a joining node."""
    assert not {"compute", "run_compute"} & toml_document(settings_of(tmp_path / "n", {}).render()).keys()
    host = settings_of(tmp_path / "n", {"run_compute": True, "compute": {"bridges": ["br0"]}})
    assert settings_of(tmp_path / "n", toml_document(host.render())).compute().bridges == ("br0",)
    assert not {"compute", "run_compute"} & inheritable(host).keys()


def test_the_common_cpu_is_the_only_setting_of_a_host_that_others_inherit(tmp_path: Path) -> None:
    """Only by a release that knows it."""
    host = settings_of(tmp_path / "n", {"compute": {"bridges": ["br0"], "cpu_model": "common"}})
    assert inheritable(host, knows_common_cpu=True)["compute"] == {"cpu_model": "common"}
    assert "compute" not in inheritable(host)


@pytest.mark.parametrize(
    "table", ["", "[compute] # mine\n", '[compute]\nbridges = [\n  "old",\n]\n', '[compute]\r\nbridges = ["old"]\r\n']
)
@pytest.mark.parametrize("top", ["", "run_compute = false\n"])
def test_editing_node_toml_keeps_the_rest(top: str, table: str) -> None:
    """Comments and the other tables stay, whichever lines are there already."""
    before = f'# note\nport = 80\n{top}\n{table}\n[proxy]\ns3_region = "eu"'
    after = with_compute(before, runs=True, table={"bridges": '["br0"]'})
    rest = {"port": 80, "compute": {"bridges": ["br0"]}, "proxy": {"s3_region": "eu"}}
    assert toml_document(after) == {**rest, "run_compute": True}
    assert after.startswith("# note\n")
    assert toml_document(with_compute(after, runs=False, table={})) == rest


def host_with(folder: Path, address: str = "192.0.2.2", **table: str) -> Node:
    document = {"state_dir": str(folder), "run_compute": True, "compute": {"libvirt_uri": "qemu:///system", **table}}
    return Node(settings_of(folder / "node.toml", document), at_address(HOST, address))


def test_the_disk_service_listens_beside_the_agent_unless_it_is_given_an_address(tmp_path: Path) -> None:
    """It follows the node's address, and Xen has none. The node's certificate is valid for a separate address too."""
    assert host_with(tmp_path).compute().ring_address == "192.0.2.2:7301"
    assert host_with(tmp_path, "2001:db8::2").compute().ring_address == "[2001:db8::2]:7301"
    assert host_with(tmp_path, libvirt_uri="xen:///system").compute().ring_address == ""
    node = host_with(tmp_path, ring_listen="198.51.100.2:9000")
    assert node.compute().ring_address == "198.51.100.2:9000"
    make_cluster_key(node.directory.key_file)
    node.write_certificates()
    extensions = x509.load_pem_x509_certificate(node.tls.node.read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(name.value) for name in names] == ["192.0.2.2", "198.51.100.2"]


@pytest.mark.parametrize("address", ["198.51.100.2", "0.0.0.0:6301", "[::]:6301", "storage.example:6301", "10.0.0.1:0"])
def test_other_hosts_must_be_able_to_dial_the_disk_service(tmp_path: Path, address: str) -> None:
    """The message shows a valid address."""
    with pytest.raises(ConfigError, match=r"ring_listen: .* write it like 198\.51\.100\.11:6301"):
        host_with(tmp_path, ring_listen=address)


def test_the_disk_service_needs_a_port_of_its_own(tmp_path: Path) -> None:
    """Neither another program's, nor one that the node will use."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        for port in (other.getsockname()[1], 7250, 7300, 8080):
            node = host_with(tmp_path, "127.0.0.1", ring_listen=f"127.0.0.1:{port}")
            with pytest.raises(RingsteadError, match=rf"port {port}\b.*--set compute\.ring_listen=IP:PORT chooses"):
                check_ring_port(node.settings, node.member.place)
