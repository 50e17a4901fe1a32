"""Each disk bus, NIC model and CD drive, as a Linux guest finds it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pycdlib
import pytest

from tests.support.cluster import GuestCluster
from tests.support.guest import built
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator, Session
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestCluster]:
    if not (image := built("drivers.qcow2")).exists():
        pytest.skip("the guest with all drivers is missing: run `make build/drivers.qcow2`")
    with GuestCluster(tmp_path_factory.mktemp("hardware") / "data") as made:
        made.run("image", "create", "linux", str(image), "--disk-bus", "sata")
        for name, vcpus in (("one", "1"), ("two", "2")):
            made.run("flavor", "create", name, "--memory", "256M", "--vcpus", vcpus, "--disk", "96M")
        yield made


@pytest.fixture
def ringstead(cluster: GuestCluster) -> Iterator[Operator]:
    yield (operator := Operator(cluster))
    operator.delete_everything()


def drivers_of(guest: Session, device: str) -> list[str]:
    """The drivers from a device in /sys/class up to the PCI bus."""
    each = "[ ! -e driver ] || basename $(readlink driver); cd .."
    return guest(f"(cd -P /sys/class/{device}; while [ $PWD != /sys ]; do {each}; done)").split()


def disk_of(guest: Session, size_mib: int) -> str:
    """Linux names disks in the order in which they answer."""
    guest.await_true(f"grep -qx {size_mib << 11} /sys/block/?d?/size")
    return guest(f"grep -lx {size_mib << 11} /sys/block/?d?/size").split("/")[3]


@pytest.mark.parametrize(
    ("options", "disk_driver", "nic_driver"),
    [
        ("--flavor one --disk-bus ide --nic-model e1000", "ata_piix", "e1000"),
        ("--flavor two --disk-bus scsi", "virtio_scsi", "virtio_net"),
    ],
    ids=["ide", "scsi"],
)
def test_operations(ringstead: Operator, options: str, disk_driver: str, nic_driver: str) -> None:
    """The guest keeps its disks and its connection through snapshots, a backup and a move. A restore has its hardware."""
    ringstead.do("volume create data --size 8M --storage local")
    ringstead.do(f"server create web --image linux --storage local --volume data {options}")
    with ringstead.session("web") as guest:
        data = disk_of(guest, 8)
        assert disk_driver in drivers_of(guest, f"block/{data}")
        assert nic_driver in drivers_of(guest, "net/eth0")
        guest(f"echo kept >/dev/{data}; sync")
        ringstead.do("server snapshot web first", f"backup create web --name {disk_driver}")
        ringstead.do("server snapshot web first --delete", "volume extend data 12M", "server migrate web")
        assert guest(f"touch /moved; sync; echo 3 >/proc/sys/vm/drop_caches; head -n 1 /dev/{data}") == "kept"
        if disk_driver == "virtio_scsi":
            assert guest(f"ls /sys/block/{data}/mq").split() == ["0", "1"]
            assert "rx-1" in guest("ls /sys/class/net/eth0/queues")
            ringstead.do("volume create more --size 20M --storage ring", "volume attach more web")
            guest(f"echo more >/dev/{disk_of(guest, 20)}; sync")
            ringstead.do("volume detach more")
    before = ringstead.server("web")["hardware"]
    ringstead.do("server stop web --hard", "server hardware web --disk-bus virtio")
    ringstead.do(f"backup restore {disk_driver} --into-server web")
    ringstead.do(f"backup restore {disk_driver} --new-server again --stopped")
    for shown in map(ringstead.server, ("web", "again")):
        assert (shown["hardware"], shown["volumes"][0]["device"]) == (before, "sdc")


def test_windows_hardware(ringstead: Operator, tmp_path: Path) -> None:
    """On the ring, after a change to virtio: a TPM, a tablet, and two drives whose CDs change while mounted."""
    for name in ("one", "two"):
        iso = pycdlib.PyCdlib()
        iso.new()
        iso.add_directory(f"/{name.upper()}")
        iso.write(str(tmp_path / name))
        ringstead(f"image create {name} {tmp_path / name}")
    ringstead.do(
        "server create win --flavor one --image linux --os-type windows --drivers one --storage ring --stopped"
    )
    ringstead.do("server hardware win --disk-bus virtio", "server start win")
    with ringstead.session("win") as guest:
        assert guest("[ -b /dev/vda ] && cat /sys/class/tpm/tpm0/tpm_version_major") == "2"
        guest.await_true("grep -q Tablet /sys/bus/usb/devices/*/product")
        assert guest("mount -rt iso9660 /dev/sr1 /mnt && ls /mnt") == "one"
        ringstead.do("server insert win two --drivers", "server insert win one", "server migrate win")
        for drive, name in (("sr0", "one"), ("sr1", "two")):
            guest("umount /mnt")
            guest.await_true(f"mount -rt iso9660 /dev/{drive} /mnt")
            assert guest("ls /mnt") == name
        ringstead.do("server eject win --drivers")
        guest("umount /mnt; ! mount -rt iso9660 /dev/sr1 /mnt")
    ringstead.assert_consistent()


@pytest.mark.parametrize(
    ("options", "disk_driver", "nic_driver"),
    [
        ("--nic-model e1000e --machine-type q35", "ahci", "e1000e"),
        ("--disk-bus scsi --scsi-model vmpvscsi --nic-model vmxnet3", "vmw_pvscsi", "vmxnet3"),
        ("--disk-bus scsi --scsi-model lsilogic --nic-model rtl8139", "sym53c8xx", "8139cp"),
    ],
    ids=["sata", "vmpvscsi", "lsilogic"],
)
def test_other_models(ringstead: Operator, options: str, disk_driver: str, nic_driver: str) -> None:
    """The guest boots, takes its key from the config drive, and goes on writing and talking after a move."""
    ringstead.do(f"server create web --flavor one --image linux --storage local {options}")
    with ringstead.session("web") as guest:
        ringstead.do("server migrate web")
        guest("touch /moved && sync")
        assert disk_driver in drivers_of(guest, "block/sdb")
        assert nic_driver in drivers_of(guest, "net/eth0")
