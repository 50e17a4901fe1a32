"""What `pool check` says about keys and data on one drive, on a made-up /sys."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.services.compute import find_key_drives
from ringstead.settings.config import ComputeConfig, ProxyConfig
from ringstead.settings.config_file import render
from scheduler.drivers.checks import Finding, Status
from scheduler.libvirt.controller.system_findings import of_system
from tests.ringstead.drives.samples import Machine
from tests.scheduler.libvirt.test_findings import SEEN


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    """It has the drives sda, sdb and sdc, and the folder `ring` on sdb2."""
    made = Machine(tmp_path.resolve())
    for name in ("sda", "sdb", "sdc"):
        made.drive(name, f"{name}1", f"{name}2")
    made.write("state/cluster.key", "")
    made.mount(made.root / "ring", "sdb2")
    return made


def check(machine: Machine) -> Finding:
    state = machine.root / "state"
    config = ComputeConfig(cluster_key_file=state / "cluster.key", proxy_file=state / "proxy-1.toml")
    key_drives = find_key_drives(config, machine.kernel, [machine.root / "ring"])
    (finding,) = of_system("one", replace(SEEN, key_drives=key_drives))
    return finding


def test_separate_drives_are_fine(machine: Machine) -> None:
    machine.mount(machine.root / "state", "sda1")
    assert check(machine).status is Status.OK


def test_a_drive_is_found_below_lvm_md_and_partitions(machine: Machine) -> None:
    machine.stack("md0", "sda1", "sdb1")
    machine.stack("dm-0", "md0")
    machine.mount(machine.root / "state", "dm-0")
    finding = check(machine)
    assert finding.status is Status.WARNING
    assert f"the drive sdb holds both {machine.root}/state/cluster.key and data ({machine.root}/ring)" in finding.seen


@pytest.mark.parametrize(("uuid", "status"), [("CRYPT-LUKS2-1-a", Status.OK), ("CRYPT-INTEGRITY-1", Status.WARNING)])
def test_a_key_on_dm_crypt_is_on_no_drive(machine: Machine, uuid: str, status: Status) -> None:
    machine.stack("dm-0", "sdb1")
    machine.write("sys/block/dm-0/dm/uuid", uuid)
    machine.stack("dm-1", "dm-0")
    machine.mount(machine.root / "state", "dm-1")
    assert check(machine).status is status


def test_the_proxys_devices_and_its_master_key_file_count(machine: Machine) -> None:
    root = machine.root
    proxy = ProxyConfig(devices_dir=root / "state/devices", master_key_file=root / "vault/keys")
    machine.write("state/proxy-1.toml", render(proxy, defaults=False))
    machine.write("vault/keys", "")
    (root / "state/devices").mkdir()
    (root / "state/devices/d1").symlink_to(root / "disk")
    for folder, partition in (("state", "sda1"), ("vault", "sdc1"), ("disk", "sdc2")):
        machine.mount(root / folder, partition)
    assert f"the drive sdc holds both {root}/vault/keys and data ({root}/disk)" in check(machine).seen


def test_drives_that_cannot_be_seen_are_not_called_separate(machine: Machine) -> None:
    machine.mount(machine.root / "state", "overlay", "overlay")
    assert check(machine).status is Status.SKIPPED


def test_one_file_system_is_shared_also_without_known_drives(tmp_path: Path) -> None:
    machine = Machine(tmp_path.resolve())
    machine.write("state/cluster.key", "")
    machine.mount("/", "overlay", "overlay")
    assert check(machine).seen.startswith("a file system holds both")
