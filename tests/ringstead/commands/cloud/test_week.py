"""A week of an operator's work, through the command line, against `ringstead up` and its three simulated pools.

Results are read from the pools with PyPI's XenAPI client. Simulated guests send no packets, so "reach each other" means
that nothing is missing on the way: running VMs, plugged NICs, one VLAN on their hosts, and locks that allow the addresses
which cloud-init configures.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import pytest
import requests
import XenAPI

from scheduler.drivers.hypervisor import ServerSpec
from scheduler.xen.verbs.guests import vm_record
from tests.ringstead.commands.cloud.test_backups import Operator
from tests.scheduler.first_boot.test_drive import KEY, needs_cloud_init, read_with_cloud_init, run
from tests.scheduler.images.samples import DISK, MIB
from tests.support.cluster import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ADDRESSES = {"web": "10.0.0.2", "app": "10.0.0.3", "db": "10.0.0.6"}
SMALL = "--flavor micro --image debian --wait"
ORDERS = b"this week's orders".ljust(512)


@dataclass(frozen=True)
class Vm:
    """A VM as its pool has it."""

    url: str
    session: Any
    record: dict[str, Any]

    def _vdi(self, position: int) -> str:
        vbds = map(self.session.xenapi.VBD.get_record, self.record["VBDs"])
        return next(vbd["VDI"] for vbd in vbds if vbd["userdevice"] == str(position))

    def _transfer(self, method: str, path: str, vdi: str, data: bytes | None = None) -> bytes:
        query = {"session_id": self.session.handle, "vdi": vdi}
        answer = requests.request(method, f"{self.url}/{path}", params=query, data=data, timeout=60)
        answer.raise_for_status()
        return answer.content

    def read(self, position: int) -> bytes:
        """A disk, through a snapshot, since the guest has it open."""
        snapshot = self.session.xenapi.VDI.snapshot(self._vdi(position), {})
        content = self._transfer("GET", "export_raw_vdi", snapshot)
        self.session.xenapi.VDI.destroy(snapshot)
        return content

    def write(self, data: bytes) -> None:
        """To the start of its root disk, while it is halted."""
        self._transfer("PUT", "import_raw_vdi", self._vdi(0), data)

    def card(self) -> dict[str, Any]:
        """Its only VIF, with the VLAN that it is on at its host."""
        api = self.session.xenapi
        (vif,) = map(api.VIF.get_record, self.record["VIFs"])
        pifs = map(api.PIF.get_record, api.network.get_PIFs(vif["network"]))
        (pif,) = (each for each in pifs if each["host"] == self.record["resident_on"] and each["currently_attached"])
        return {**vif, "VLAN": pif["VLAN"]}


class Week(Operator):
    """An operator who also has a session with each pool."""

    def __init__(self, cluster: TestCluster, stack: contextlib.ExitStack) -> None:
        super().__init__(cluster)
        self.pools = {}
        for pool in self.simulator("POST", "settings", latency=0, live_lag_s=0)["pools"]:
            url = pool["hosts"][0]["url"]
            session = stack.enter_context(XenAPI.Session(url))
            session.xenapi.login_with_password("root", "root")
            self.pools[pool["name"]] = (url, session)

    def vm(self, name: str) -> Vm:
        """The only one of that name in all pools."""
        (found,) = (
            Vm(url, session, session.xenapi.VM.get_record(ref))
            for url, session in self.pools.values()
            for ref in session.xenapi.VM.get_by_name_label(name)
        )
        return found

    def servers(self) -> dict[str, Any]:
        """By name."""
        return {server["name"]: server for server in self.json("server list")}


@pytest.fixture
def week(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Week]:
    """A new cluster. Commands find their files in the working directory."""
    with contextlib.ExitStack() as stack:
        cluster = TestCluster(tmp_path / "data", "--devices-per-zone", "1", "--workers", "1", xen=True).start()
        stack.callback(cluster.stop)
        cluster.wait_ready()
        monkeypatch.chdir(tmp_path)
        made = Week(cluster, stack)
        while len(made.json("host list")) < 9:
            made.says("reconcile")
        yield made


@needs_cloud_init
@pytest.mark.timeout(900)
def test_a_week_of_use(week: Week) -> None:
    """Three servers keep their addresses, data and identity through a resize, a dead host, a restore and a drain."""
    create_images_and_networks(week)
    start_three_servers(week)
    first_boots = {name: read_config_drive(week, name) for name in ADDRESSES}
    assert len({found["id"] for found in first_boots.values()}) == 3
    for day in (make_mistakes, resize_a_server, lose_a_host, restore_a_server, adopt_a_vm, drain_a_zone):
        day(week)
        assert_reach_each_other(week)
        assert week.json("reconcile")["differences"] == [], day.__name__
    assert {name: read_config_drive(week, name) for name in ADDRESSES} == first_boots


def assert_reach_each_other(week: Week) -> None:
    """Every server runs on VLAN 100, and may send from its own address in the one subnet."""
    servers = week.servers()
    assert {name: servers[name]["addresses"][0] for name in ADDRESSES} == ADDRESSES
    for name, server in servers.items():
        vm = week.vm(name)
        nic, address = vm.card(), ip_interface(server["cards"][0]["addresses"][0])
        assert (server["state"], vm.record["power_state"], nic["currently_attached"]) == ("active", "Running", True)
        assert (nic["VLAN"], str(address.network)) == ("100", "10.0.0.0/29")
        assert (nic["locking_mode"], nic["ipv4_allowed"]) == ("locked", [str(address.ip)]), name


def read_config_drive(week: Week, name: str) -> Any:
    """What cloud-init finds on the pool's disk, checked as NoCloud and as config-2."""
    vm = week.vm(name)
    both = read_with_cloud_init(vm.read(1), Path(tempfile.mkdtemp(dir=Path.cwd())))
    for found in both:
        assert (found["hostname"], found["keys"]) == (f"{name}.example.org", [KEY])
        assert (found["config"], found["macs"]) == ({"packages": ["nginx"]}, [vm.card()["MAC"]])
        assert f"address {ADDRESSES[name]}/29" in found["interfaces"]
    return both[0]


def create_images_and_networks(week: Week) -> None:
    """A qcow2 and a compressed image, a network with five addresses and one with a single address."""
    Path("disk.raw").write_bytes(DISK)
    run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", "disk.raw", "disk.qcow2")
    Path("disk.gz").write_bytes(packed := gzip.compress(DISK))
    week.says("image create debian disk.qcow2")
    week.says(f"image create alpine disk.gz --checksum sha256:{hashlib.sha256(packed).hexdigest()}")
    week.says("flavor create micro --memory 256M --vcpus 1 --disk 8M")
    week.says("flavor create double --memory 512M --vcpus 2 --disk 16M")
    week.says("network create lan --vlan 100 --subnet 10.0.0.0/29")
    week.says("network create link --vlan 101 --subnet 10.0.1.0/30")


def start_three_servers(week: Week) -> None:
    """One in each zone; `db` has a fixed address."""
    Path("laptop.pub").write_text(KEY, encoding="utf-8")
    Path("setup.yaml").write_text("#cloud-config\npackages: [nginx]\n")
    week.says("keypair create laptop --public-key laptop.pub")
    for name, zone, network in (("web", "z1", "lan"), ("app", "z2", "lan"), ("db", "z3", "lan=10.0.0.6")):
        first_boot = f"--ssh-key laptop --user-data setup.yaml --hostname {name}.example.org"
        week.says(f"server create {name} {SMALL} --zone {zone} --network {network} {first_boot}")
        assert week.vm(name).read(0).startswith(DISK)
    assert len({week.vm(name).url for name in ADDRESSES}) == 3


def make_mistakes(week: Week) -> None:
    """Each is refused in one line and leaves nothing behind."""
    Path("cut.pub").write_text(KEY[:40])
    for suffix in ("raw", "qcow2", "gz"):
        whole = Path(f"disk.{suffix}").read_bytes()
        Path(f"cut.{suffix}").write_bytes(whole[: len(whole) * 2 // 5])
    lists = [f"{noun} list" for noun in ("image", "keypair", "subnet")]
    before = [week.json(each) for each in lists]
    for line, code, reason in (
        (f"server create two {SMALL} --network lan=10.0.0.6", 1, "is in use"),
        (f"server create two {SMALL} --network link --network link", 1, "no free address"),
        (f"server create two {SMALL} --network lan --ssh-key cut.pub", 2, "damaged"),
        ("keypair create two --public-key cut.pub", 2, "damaged"),
        ("image create two cut.raw", 1, "truncated"),
        ("image create two cut.qcow2", 1, "truncated"),
        ("image create two cut.gz", 1, "truncated"),
        ("image create two setup.yaml", 1, "text"),
        (f"image create two disk.gz --checksum sha256:{'0' * 64}", 1, "checksum"),
    ):
        (refusal,) = week.says(line, code).splitlines()
        assert reason in refusal, line
    assert [week.json(each) for each in lists] == before
    assert week.servers().keys() == ADDRESSES.keys()


def resize_a_server(week: Week) -> None:
    """Memory, vCPUs and the root disk grow."""
    while "not detected" in week.says("server show app"):  # a booting guest cannot shut down cleanly
        pass
    week.says("server resize app --flavor double --wait")
    vm = week.vm("app")
    assert (vm.record["memory_static_max"], vm.record["VCPUs_max"]) == (str(512 * MIB), "2")
    assert vm.read(0) == DISK.ljust(16 * MIB, b"\0")


def lose_a_host(week: Week) -> None:
    """The host of `web` dies. It is not the pool's master, which only the pool can replace."""
    if week.servers()["web"]["host"] != "pool1-h2":
        week.says("server migrate web --host pool1-h2 --wait")
    week.simulator("POST", "hosts/pool1-h2/kill")
    week.says("host evacuate pool1-h2 --wait")
    assert week.servers()["web"]["host"] in ("pool1-h1", "pool1-h3")


def restore_a_server(week: Week) -> None:
    """`db` is rebuilt by mistake and restored in place; then it is deleted, and restored as a new server."""
    while "not detected" in week.says("server show db"):  # a booting guest cannot shut down cleanly
        pass
    week.says("server stop db --wait")
    week.vm("db").write(ORDERS)
    week.says("server start db --wait")
    week.says("backup create db --name thursday --wait")
    assert "thursday" in week.says("backup status")
    week.says("server rebuild db --image alpine --wait")
    assert week.vm("db").read(0).startswith(DISK)
    week.says("backup restore thursday --into-server db --wait")
    assert week.vm("db").read(0).startswith(ORDERS + DISK[len(ORDERS) :])
    week.says("server delete db --wait")
    week.says("backup restore thursday --new-server db --zone z3 --wait")


def adopt_a_vm(week: Week) -> None:
    """A VM with two disks that another tool started beside `db` keeps running."""
    api = week.vm("db").session.xenapi
    vm = api.VM.create(vm_record(ServerSpec("", "mail", 0, 256 * MIB, 1, None), {}))
    (sr,) = api.SR.get_by_name_label("Shared storage")
    for device in "01":
        vdi = api.VDI.create({"SR": sr, "virtual_size": str(8 * MIB), "name_label": device, "type": "user"})
        api.VBD.create({"VM": vm, "VDI": vdi, "userdevice": device, "type": "Disk", "mode": "RW"})
    api.VIF.create({"VM": vm, "network": week.vm("db").card()["network"], "device": "0", "MAC": "02:00:00:00:00:05"})
    api.VM.start(vm, False, False)
    domain = api.VM.get_domid(vm)
    week.says("server adopt pool3 mail --address 10.0.0.5")
    assert api.VM.get_domid(vm) == domain
    assert week.json("volume show mail-disk1")["state"] == "in-use"


def drain_a_zone(week: Week) -> None:
    """The restored and the adopted server leave zone 3 with their disks."""
    week.says("zone drain z3 --wait")
    assert week.json("zone show z3")["compute"]["servers"] == []
    assert week.pools["pool3"][0] not in {week.vm(name).url for name in week.servers()}
    assert week.vm("db").read(0).startswith(ORDERS + DISK[len(ORDERS) :])
    assert len(week.vm("mail").read(1)) == 8 * MIB
