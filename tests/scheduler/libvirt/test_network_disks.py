"""iSCSI and Ceph volumes under a real QEMU: hot attach, snapshots, growth, crashes of the agent, and storage that hangs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from xml.etree.ElementTree import Element, fromstring

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, NextSr, PowerAction, PowerState, Refused, Unreachable
from scheduler.libvirt.agent.storage.watch import ANSWER_S_MAX
from scheduler.libvirt.controller.driver import LibvirtPool
from tests.scheduler.libvirt.idle import MIB, place_of, start_idle, until
from tests.support.exports import exported
from tests.support.hosts import TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Ceph, Tgt, needs_tgt

pytestmark = [pytest.mark.cluster, needs_hosts, needs_tgt]

DOMAIN = "ringstead-s1"
DYING_AGENT = """
import os, runpy
from scheduler.libvirt.agent.storage.iscsi import mirror, storage
owner, name = {where}
real = getattr(owner, name)
async def dying(*given, **named):
    await real(*given, **named)
    os._exit(9)
setattr(owner, name, dying)
runpy.run_module("ringstead", run_name="__main__")
"""
both_kinds = pytest.mark.parametrize("server", [Tgt, pytest.param(Ceph, marks=full_size_only)], indirect=True)
only_iscsi = pytest.mark.parametrize("server", [Tgt], indirect=True)


@dataclass
class Site:
    """The running server `s1`, into which the volume `d` of 8 MiB has been plugged."""

    host: TestHost
    pool: LibvirtPool
    sr: str

    def disk(self) -> Element:
        """The volume in the domain."""
        return fromstring(self.host.virsh("dumpxml", DOMAIN)).find("devices/disk/target[@dev='vdb']/..")

    def write(self, mib: int, value: int) -> None:
        """Fill one MiB of the volume through the running QEMU."""
        self.host.qemu_io(DOMAIN, 1, f"write -P {value} {mib}M 1M")

    async def holds(self, disk_id: str) -> dict[int, int]:
        """The value of each MiB that is not zeros."""
        data = await exported(self.pool, disk_id)
        assert data == b"".join(bytes([value]) * MIB for value in data[::MIB])
        return {index: value for index, value in enumerate(data[::MIB]) if value}

    async def at_rest(self) -> dict[int, int]:
        """What the volume holds once the server is off."""
        await self.pool.power("s1", PowerAction.CUT)
        return await self.holds("d")


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(1) as made:
        yield made


@pytest.fixture(scope="module")
def server(hosts: TestHosts, request: pytest.FixtureRequest) -> Iterator[Tgt | Ceph]:
    with request.param(hosts) as made:
        yield made


@pytest.fixture
async def site(hosts: TestHosts, server: Tgt | Ceph) -> AsyncIterator[Site]:
    """Afterwards all space is free again, and libvirt has forgotten the secret."""
    pool, host = hosts.pool(), hosts[0]
    spec = server.new_lun(256 * MIB) if isinstance(server, Tgt) else server.new_pool()
    sr = (await pool.storages.add(spec)).id
    await start_idle(pool, host, "s1")
    await pool.create_disk(DiskSpec("d", "d", 8 * MIB, sr))
    await pool.attach_disk("s1", "d")
    yield Site(host, pool, sr)
    await pool.destroy_server("s1")
    for disk_id in ("d", "kept"):
        await pool.delete_disk(disk_id)
    if isinstance(server, Ceph):
        assert server.contents(spec.ceph_pool) == []
    else:
        assert (await pool.hosts.refresh()).srs[sr].facts.used_bytes == 0
    await pool.storages.remove(sr)
    assert host.virsh("secret-list") == ""


@both_kinds
async def test_a_running_volume_has_snapshots_and_grows(site: Site, hosts: TestHosts) -> None:
    """The guest keeps running and can write to the new part. The secret is on no command line and in no log."""
    site.write(0, 1)
    await site.pool.snapshot_disk("d", "kept", "kept")
    site.write(1, 2)
    assert (await site.pool.resize_disk("d", 32 * MIB)).size_bytes == 32 * MIB
    site.write(31, 3)
    assert (await site.pool.find_server("s1")).power is PowerState.RUNNING
    assert await site.holds("kept") == {0: 1}
    (secret,) = (path.read_text() for path in site.host.folder.glob("storage-definitions/*.secret"))
    await site.pool.power("s1", PowerAction.CUT)
    await site.pool.power("s1", PowerAction.START, (await place_of(site.pool, site.host))[0])
    shown = site.host.run("sh", "-c", "cat /proc/[0-9]*/cmdline /var/log/libvirt/qemu/*", check=False).stdout
    assert "-blockdev" in shown
    assert secret not in shown + site.host.agent_log.read_text() + site.host.virsh("dumpxml", DOMAIN)
    assert await site.at_rest() == {0: 1, 1: 2, 31: 3}


@full_size_only
@both_kinds
async def test_a_volume_that_is_attached_read_only_has_snapshots(site: Site) -> None:
    """QEMU has it open without the right to write."""
    site.write(0, 1)
    await site.at_rest()
    await site.pool.detach_disk("s1", "d")
    await site.pool.attach_disk("s1", "d", read_only=True)
    await site.pool.power("s1", PowerAction.START, (await place_of(site.pool, site.host))[0])
    await site.pool.snapshot_disk("d", "kept", "kept")
    assert await site.holds("kept") == {0: 1}


@full_size_only
@both_kinds
async def test_libvirt_s_backup_job_reads_a_running_volume(site: Site) -> None:
    """The export keeps its content while the guest writes."""
    site.write(0, 1)
    folder = "/var/lib/libvirt/qemu"
    (job := site.host.folder / "backup.xml").write_text(
        f"<domainbackup mode='pull'><server transport='unix' socket='{folder}/backup'/><disks><disk name='vdb' type='file'>"
        f"<scratch file='{folder}/scratch'/></disk></disks></domainbackup>"
    )
    site.host.virsh("backup-begin", DOMAIN, job)
    site.write(0, 2)
    site.host.run("qemu-io", "-r", "-f", "raw", "-c", "read -P 1 0 1M", f"nbd+unix:///vdb?socket={folder}/backup")
    site.host.virsh("domjobabort", DOMAIN)


@only_iscsi
async def test_growth_without_a_free_extent_is_refused(site: Site) -> None:
    """The volume stays as it is."""
    site.write(0, 1)
    with pytest.raises(NextSr, match="has no room for 115 MiB: its largest free extent holds 105 MiB"):
        await site.pool.resize_disk("d", 115 * MIB)
    with pytest.raises(Refused, match="on iSCSI has at most 2040 GiB"):
        await site.pool.resize_disk("d", 3 << 40)
    assert await site.at_rest() == {0: 1}


@only_iscsi
@pytest.mark.parametrize(
    ("where", "then"),
    [
        ("storage.IscsiStorage, '_commit'", "nothing"),
        pytest.param("storage.IscsiStorage, '_commit'", "the copy breaks", marks=full_size_only),
        pytest.param("storage.IscsiStorage, '_commit'", "QEMU dies", marks=full_size_only),
        pytest.param("mirror, 'catch_up'", "nothing", marks=full_size_only),
        pytest.param("mirror, 'end'", "nothing", marks=full_size_only),
    ],
)
async def test_an_agent_that_dies_while_a_volume_moves_loses_no_write(site: Site, where: str, then: str) -> None:
    """The next agent makes domain and catalog agree and lets the guest go on, and the growth can be repeated."""
    site.write(0, 1)
    site.host.kill_agent()
    site.host.start_agent(("-c", DYING_AGENT.format(where=where)))
    with pytest.raises(Unreachable):
        await site.pool.resize_disk("d", 32 * MIB)
    site.host.kill_agent()
    if then == "the copy breaks":
        site.host.virsh("blockjob", DOMAIN, "vdb", "--abort")
    if then == "QEMU dies":
        site.host.run("sh", "-c", f"kill -9 $(cat /run/libvirt/qemu/{DOMAIN}.pid)")
    site.host.start_agent()
    if then == "QEMU dies":
        await until(lambda: trio.to_thread.run_sync(lambda: not site.host.virsh("list", "--name")))
        await site.pool.power("s1", PowerAction.START, (await place_of(site.pool, site.host))[0])

    def has_recovered() -> bool:
        return site.host.virsh("domstate", DOMAIN) == "running" and site.disk().find("mirror") is None

    await until(lambda: trio.to_thread.run_sync(has_recovered))
    site.write(1, 2)
    await site.pool.inventory(fresh=True)
    await site.pool.resize_disk("d", 32 * MIB)
    site.write(31, 3)
    assert await site.at_rest() == {0: 1, 1: 2, 31: 3}


@only_iscsi
async def test_a_guest_is_unpaused_only_on_the_extent_that_the_catalog_names(site: Site) -> None:
    """The agent has died in a growth, the mirror has broken, and the guest stops before the periodic clean-up."""
    without_maintenance = "import trio\nstorage.IscsiStorage.maintain = lambda self: trio.sleep(0)\nrunpy.run_module"
    site.host.kill_agent()
    site.host.start_agent(("-c", DYING_AGENT.format(where="storage.IscsiStorage, '_commit'")))
    with pytest.raises(Unreachable):
        await site.pool.resize_disk("d", 32 * MIB)
    site.host.kill_agent()
    site.host.virsh("blockjob", DOMAIN, "vdb", "--abort")
    program = DYING_AGENT.format(where="mirror, 'catch_up'").replace("runpy.run_module", without_maintenance)
    site.host.start_agent(("-c", program))
    await site.pool.inventory(fresh=True)
    await site.pool.power("s1", PowerAction.UNPAUSE)
    site.write(0, 1)
    assert await site.at_rest() == {0: 1}
    site.host.kill_agent()
    site.host.start_agent()
    await site.pool.inventory(fresh=True)


@full_size_only
@both_kinds
async def test_storage_that_hangs_has_a_problem_and_stops_nothing_else(site: Site, server: Tgt | Ceph) -> None:
    """The host still reports, its disks there stay known, and local disks can be made."""
    _, local = await place_of(site.pool, site.host)

    async def problems() -> tuple[str, ...]:
        return next(sr for sr in (await site.pool.inventory(fresh=True)).srs if sr.uuid == site.sr).problems

    async def is_back() -> bool:
        return not await problems()

    with server.frozen():
        with trio.fail_after(3 * ANSWER_S_MAX):
            assert "answer" in (await problems())[0]
        assert "d" in site.pool.hosts.view.disks
        await site.pool.create_disk(DiskSpec("kept", "kept", MIB, local))
    await until(is_back)
