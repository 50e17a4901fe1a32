"""UEFI variables, TPM and console log of servers with encrypted disks, on real hosts.

The firmware changes its variables and the TPM at its first boot.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from ringstead.settings.master_key_file import masters_by_id
from scheduler.drivers.hypervisor import DiskSpec, Hardware, Migration, PowerAction
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.agent.sealer import Keyring
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.calls.ring import EncryptRingDisk, FindRingDisk
from scheduler.libvirt.calls.takeover import TakeOver
from scheduler.libvirt.nvram import Nvram
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import Firmware
from tests.scheduler.libvirt.idle import MIB, booted, idle_spec, place_of, until
from tests.scheduler.xen.simulated import Image
from tests.support.guest import IDLE_READY, idle_disk
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.planted import files_with
from tests.support.sizes import full_size_only
from tests.support.tpm import endorsement_key, needs_swtpm

pytestmark = [pytest.mark.cluster, needs_hosts, needs_swtpm]

TEMPLATE = Path("/usr/share/OVMF/OVMF_VARS_4M.fd")
BOOT_ORDER = "BootOrder".encode("utf-16-le")
"""A variable that the firmware writes, and that its template lacks."""


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(3, ring=True) as made:
        yield made


@pytest.fixture
async def pool(hosts):
    pool = hosts.pool()
    yield pool
    with trio.CancelScope(shield=True):
        await pool.destroy_server("s1")


async def start(hosts, pool, firmware: Firmware, *, encrypts: bool) -> None:
    """Start `s1` on the first host, with a TPM."""
    await hosts.configure_ring(checksums=True, master_id=next(iter(masters_by_id(hosts.key_file))), encrypts=encrypts)
    uuid, _ = await place_of(pool, hosts[0])
    root = DiskSpec("s1-root", "root", 4 * MIB, RING_SR, Image(idle_disk()))
    hardware = Hardware(firmware=firmware, virtual=VirtualHardware(tpm=True))
    await pool.create_server(idle_spec("s1", RING_SR, root=root, hardware=hardware, memory_bytes=128 * MIB), uuid)
    await pool.power("s1", PowerAction.START, uuid)


async def report_of(pool):
    return (await pool.hosts.vm("s1")).report


async def nvram_of(pool) -> Nvram:
    return Nvram.unpack((await report_of(pool)).nvram)


def files_of(hosts, number: int) -> VmFiles:
    return VmFiles(hosts[number].folder / "vms/s1", Keyring(partial(masters_by_id, hosts.key_file)))


def readable(hosts, text: bytes) -> set[str]:
    """The names of the VMs' files on any host that have the text."""
    return {path.name for path in files_with(text, *(host.folder / "vms" for host in hosts.hosts))}


def modulus_of(nvram: Nvram) -> bytes:
    """A part of the endorsement key, which a plain state has as it is."""
    return endorsement_key(nvram.tpm)[100:132]


async def test_a_running_server_is_reported_as_plain_until_it_has_stopped(hosts, pool):
    """Its disk is encrypted while it runs. Its snapshot is sealed at once, and it keeps its TPM and its log."""
    await start(hosts, pool, Firmware.BIOS, encrypts=False)
    await booted(hosts[0], "s1")
    await pool.snapshot_server("s1", "before", "before")
    modulus = modulus_of(await nvram_of(pool))
    assert readable(hosts, modulus) == {"vm.json", "state", "initial", "tpm2-00.permall"}
    await hosts[0].disk_service.call(EncryptRingDisk("s1-root"))
    await until(lambda: trio.to_thread.run_sync(lambda: readable(hosts, modulus) == {"initial", "tpm2-00.permall"}))
    assert (await report_of(pool)).plain_files == ("TPM state", "console log")
    await pool.power("s1", PowerAction.CUT)

    async def is_sealed():
        return not (await report_of(pool)).plain_files

    await until(is_sealed)
    await pool.snapshots.revert("s1", "before", trio.lowlevel.checkpoint)
    await pool.power("s1", PowerAction.START)
    await booted(hosts[0], "s1", 2)
    assert modulus_of(await nvram_of(pool)) == modulus
    assert readable(hosts, modulus) == readable(hosts, IDLE_READY) == set()


@full_size_only
async def test_sealed_variables_and_tpm_follow_the_server(hosts, pool):
    """Through a restart of the agent, a live move, a suspension, a power cut and a takeover."""
    assert BOOT_ORDER not in TEMPLATE.read_bytes()
    await start(hosts, pool, Firmware.UEFI, encrypts=True)
    uuids = [(await place_of(pool, host))[0] for host in hosts.hosts]
    # Nobody asks for a report meanwhile.
    files = files_of(hosts, 0)
    copy = files.variables.copy
    await until(lambda: trio.to_thread.run_sync(lambda: BOOT_ORDER in files.sealer.unseal(copy.read_bytes(), copy)))
    modulus = modulus_of(await nvram_of(pool))

    async def assert_kept():
        nvram = await nvram_of(pool)
        assert (BOOT_ORDER in nvram.variables, modulus_of(nvram)) == (True, modulus)
        assert (await report_of(pool)).plain_files == ()
        assert readable(hosts, modulus) == readable(hosts, BOOT_ORDER) == set()

    await pool.snapshot_server("s1", "before", "before")
    hosts[0].kill_agent()
    hosts[0].start_agent()
    await assert_kept()
    memory = files.volatile.link.resolve()
    await pool.migrate("s1", Migration(uuids[1], {}))
    await assert_kept()
    assert not memory.exists()
    await pool.power("s1", PowerAction.SUSPEND)
    assert (await report_of(pool)).plain_files == ("saved memory",)
    await pool.migrate("s1", Migration(uuids[0], {}))
    await pool.power("s1", PowerAction.RESUME)
    await assert_kept()

    hosts[0].power_cut()
    hosts[0].power_on()
    await hosts.configure_ring(checksums=True, master_id=files.sealer.master_id(), encrypts=True)
    await assert_kept()
    await pool.power("s1", PowerAction.START, uuids[0])
    await assert_kept()

    report = await report_of(pool)
    disk = await hosts[0].disk_service.call(FindRingDisk("s1-root"))
    seen = (("s1-root", uuids[0], disk.epoch),)
    vm = replace(report.vm, epoch=report.vm.epoch + 1)
    await hosts[2].agent.call(TakeOver(vm, (uuids[0],), nvram=report.nvram, ring_disks=seen))
    await pool.inventory(fresh=True)
    await pool.power("s1", PowerAction.START, uuids[2])
    assert files_of(hosts, 2).tpm.key()
    await assert_kept()
