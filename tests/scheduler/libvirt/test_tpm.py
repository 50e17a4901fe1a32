"""A TPM on real hosts. The guest's BIOS starts the TPM, which changes its state at each boot."""

from __future__ import annotations

import random
import shutil

import pytest
import trio

from scheduler.drivers.boot_settings import require_whole
from scheduler.drivers.hypervisor import Hardware, HypervisorError, Migration, NextHost, PowerAction, Refused
from scheduler.libvirt.agent.servers.snapshots import VM_NVRAM_BYTES_MAX
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.nvram import Nvram
from scheduler.records.hardware import VirtualHardware
from tests.scheduler.libvirt.idle import idle_spec, place_of, start_idle, until
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.tpm import endorsement_key, needs_swtpm

pytestmark = [pytest.mark.cluster, needs_hosts, needs_swtpm]

WITH_TPM = Hardware(virtual=VirtualHardware(tpm=True))


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def pool(hosts):
    pool = hosts.pool()
    yield pool
    with trio.CancelScope(shield=True):
        await pool.destroy_server("s1")


async def state_of(pool):
    return Nvram.unpack((await pool.hosts.vm("s1")).report.nvram).tpm


def files_of(host):
    return VmFiles(host.folder / "vms/s1").tpm


def swtpm_users(host):
    lines = host.run("ps", "-o", "uid=,stat=", "-C", "swtpm", check=False).stdout.splitlines()
    return [int(line.split()[0]) for line in lines if "Z" not in line]


async def move(pool, host):
    uuid, sr = await place_of(pool, host)
    await pool.migrate("s1", Migration(uuid, {"s1-root": sr}))


async def test_the_tpm_stays_the_same_and_ends_with_its_server(hosts, pool):
    """Through a restart of the agent, a suspension, moves and a stop. Its swtpm has no privileges."""
    await start_idle(pool, hosts[0], "s1", hardware=WITH_TPM)
    key = endorsement_key(await state_of(pool))
    hosts[0].kill_agent()
    hosts[0].start_agent()
    assert swtpm_users(hosts[0]) == [65534]
    await pool.power("s1", PowerAction.SUSPEND)
    await move(pool, hosts[1])
    await pool.power("s1", PowerAction.RESUME)
    await move(pool, hosts[0])
    await pool.power("s1", PowerAction.CUT)
    await move(pool, hosts[1])
    await pool.power("s1", PowerAction.START)
    assert endorsement_key(await state_of(pool)) == key
    hosts[1].run("kill", "-9", hosts[1].run("cat", "/run/libvirt/qemu/ringstead-s1.pid").stdout.strip())
    await pool.destroy_server("s1")

    async def is_gone():
        return not any(swtpm_users(host) or files_of(host).folder.exists() for host in hosts.hosts)

    await until(is_gone)


@full_size_only
async def test_a_lost_state_never_becomes_a_new_tpm(hosts, pool):
    """The server does not start with a garbled or missing state, and a snapshot brings the old one back."""
    await start_idle(pool, hosts[0], "s1", hardware=WITH_TPM)
    await pool.snapshot_server("s1", "before", "before")
    await pool.power("s1", PowerAction.CUT)
    state, files = await state_of(pool), files_of(hosts[0])
    files.write(state[:30] + bytes(len(state) - 34) + state[-4:])
    with pytest.raises(HypervisorError, match=r"(?i)tpm"):
        await pool.power("s1", PowerAction.START)
    shutil.rmtree(files.folder)
    assert await state_of(pool)
    hosts[0].kill_agent()
    hosts[0].start_agent()
    with pytest.raises(Refused, match=r"TPM state of server .* is missing"):
        await pool.power("s1", PowerAction.START)
    with pytest.raises(Refused, match=r"TPM state of server .* is missing"):
        await pool.snapshot_server("s1", "after", "after")
    with pytest.raises(Refused, match=r"TPM state of server .* is missing"):
        require_whole(await pool.backups.boot_settings("s1"))
    with pytest.raises(HypervisorError, match=r"TPM state of server .* is missing"):
        await move(pool, hosts[1])
    assert await state_of(pool), "the controller keeps its copy for a failover"
    await pool.snapshots.revert("s1", "before", trio.lowlevel.checkpoint)
    await pool.power("s1", PowerAction.START)
    assert endorsement_key(await state_of(pool)) == endorsement_key(state)


@full_size_only
async def test_only_an_explicit_removal_deletes_the_state(hosts, pool):
    """A rebuild without a TPM keeps it, and boot settings bring it back to a server that has none."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr, hardware=WITH_TPM), uuid)
    state, saved = await state_of(pool), await pool.backups.boot_settings("s1")
    await pool.changes.set_hardware("s1", Hardware(nvram={}, virtual=VirtualHardware(tpm=False)))
    await move(pool, hosts[1])
    await pool.changes.set_hardware("s1", WITH_TPM)
    assert await state_of(pool) == state
    await pool.virtual_hardware.change("s1", VirtualHardware(tpm=False), drop_tpm=True)
    await pool.changes.set_hardware("s1", WITH_TPM)
    assert endorsement_key(await state_of(pool)) != endorsement_key(state)
    await pool.virtual_hardware.change("s1", VirtualHardware(tpm=False), drop_tpm=True)
    await pool.backups.set_boot_settings("s1", saved)
    assert await state_of(pool) == state


async def test_unreadable_variables_cost_neither_the_host_nor_the_last_copy(hosts, pool):
    """Only that server's backups fail, until the file can be read again."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr, hardware=WITH_TPM), uuid)
    state, variables = await state_of(pool), VmFiles(hosts[0].folder / "vms/s1").nvram
    variables.mkdir()
    assert all(host.live for host in (await pool.inventory(fresh=True)).hosts)
    assert await state_of(pool) == state
    with pytest.raises(Refused, match="cannot read the UEFI variables"):
        require_whole(await pool.backups.boot_settings("s1"))
    variables.rmdir()
    require_whole(await pool.backups.boot_settings("s1"))


async def test_a_guest_with_full_variables_meets_a_limit_of_its_own(hosts, pool):
    """Its snapshots are refused long before those of the host's other servers."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr), uuid)
    VmFiles(hosts[0].folder / "vms/s1").nvram.write_bytes(random.Random(1).randbytes(VM_NVRAM_BYTES_MAX // 2))
    await pool.snapshot_server("s1", "first", "first")
    with pytest.raises(Refused, match=r"server .* has no room"):
        await pool.snapshot_server("s1", "second", "second")


async def test_a_host_without_swtpm_takes_no_such_server(hosts, pool):
    """It says so in its facts, and names the packages."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr, hardware=WITH_TPM), uuid)
    hosts[1].run("mount", "--bind", "/dev/null", shutil.which("swtpm"))
    try:
        assert [host.uuid for host in (await pool.inventory(fresh=True)).hosts if host.offers_tpm] == [uuid]
        with pytest.raises(NextHost, match="swtpm and swtpm-tools"):
            await move(pool, hosts[1])
    finally:
        hosts[1].run("umount", shutil.which("swtpm"))
