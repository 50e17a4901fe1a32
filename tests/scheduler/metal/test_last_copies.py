"""Which claimed disks on the ring no host tells of."""

from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.view import View
from scheduler.metal.tasks.writing import unreported_owners
from scheduler.placement.claim import Claim, DiskShare
from tests.scheduler.libvirt.test_ring_stores import GIB, disk, host, store


def claim(name, *numbers, sr=RING_SR):
    return Claim(name, "demo", disks=(DiskShare(name, sr, GIB, tuple(map(store, numbers))),))


def test_a_disk_whose_other_hosts_have_left_is_missed():
    """Disks that are reported, local or just being created are not."""
    reported = disk("reported", 1, 4, 5, away=[1])
    hosts = [host(1, disk("last", 1, 2, 3), silent=True), host(4, reported), host(5, reported)]
    inventory = Inventories("hosts").of(View("us", hosts))
    assert [each.name for each in inventory.disks] == ["reported"]
    claims = [claim("last", 1, 2, 3), claim("reported", 1, 2, 3), claim("new", 1, 4, 5), claim("local", sr=store(1))]
    assert unreported_owners(claims, [inventory]) == ["last"]
