"""Adding storage to real hosts, changing and removing it, also while hosts are away."""

from __future__ import annotations

import shutil
import stat
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, Refused, SrFacts, WrongState
from scheduler.drivers.notes import MemoryNotes
from scheduler.drivers.storage import StorageChange, StorageKind, StorageSpec
from scheduler.errors import RequestError
from scheduler.libvirt.calls.host import Describe
from scheduler.libvirt.calls.storage import KeepDefinitions
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.wire import pack
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.storage_servers import Tgt, needs_tgt

pytestmark = [pytest.mark.cluster, needs_hosts]

MIB = 1 << 20


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def pool(hosts: TestHosts) -> AsyncIterator[LibvirtPool]:
    """What a test has added is removed afterwards."""
    made = hosts.pool(MemoryNotes())
    yield made
    for disk in (await made.inventory()).disks:
        if disk.disk_id:
            await made.delete_disk(disk.disk_id)
    for sr in (await made.inventory()).srs:
        if not sr.name.endswith("-local"):
            await made.storages.remove(sr.uuid)


def folder_spec(hosts: TestHosts, kind: StorageKind = StorageKind.SHARED, *on: str) -> StorageSpec:
    """Of a new folder."""
    path = hosts.folder / uuid.uuid4().hex[:8]
    path.mkdir()
    return StorageSpec("extra", kind, on, ("fast",), str(path))


async def facts(pool: LibvirtPool, sr: str) -> SrFacts | None:
    """As the hosts report it now."""
    return next((each for each in (await pool.inventory()).srs if each.uuid == sr), None)


async def test_a_shared_directory_is_removed_only_without_disks(hosts: TestHosts, pool: LibvirtPool) -> None:
    """All hosts reach it; removal deletes nothing, and adding it again finds the same SR."""
    spec = folder_spec(hosts)
    Path(spec.path, "foreign.img").write_bytes(b"theirs")
    added = await pool.storages.add(spec)
    sr = await facts(pool, added.id)
    assert (added.hosts, sr.shared, len(sr.hosts), sr.tags) == (("host-1", "host-2"), True, 2, {"fast"})
    with pytest.raises(WrongState, match="that is storage extra"):
        await pool.storages.add(replace(spec, name="twice"))
    await pool.create_disk(DiskSpec("v1", "data", MIB, added.id))
    await pool.storages.change(added.id, StorageChange(tags=("slow",)))
    assert (await facts(pool, added.id)).tags == {"slow"}
    with pytest.raises(WrongState, match=r"still has disks \(data\)"):
        await pool.storages.remove(added.id)
    await pool.delete_disk("v1")
    await pool.storages.remove(added.id)
    assert await facts(pool, added.id) is None
    assert Path(spec.path, "foreign.img").read_bytes() == b"theirs"
    assert (await pool.storages.add(spec)).id == added.id


async def test_a_local_directory_is_on_its_host_only(hosts: TestHosts, pool: LibvirtPool) -> None:
    """Unknown hosts, missing folders and the removal of a host's own storage are refused."""
    spec = folder_spec(hosts, StorageKind.DIRECTORY, "host-2")
    with pytest.raises(RequestError, match="no host 'host-9'"):
        await pool.storages.add(replace(spec, hosts=("host-9",)))
    with pytest.raises(Refused, match=r"host host-2: .*/missing is not a folder"):
        await pool.storages.add(replace(spec, path=f"{spec.path}/missing"))
    with pytest.raises(RequestError, match="is a host's own"):
        await pool.storages.remove((await pool.inventory()).srs[0].uuid)
    sr = await facts(pool, (await pool.storages.add(spec)).id)
    assert (sr.shared, [pool.hosts.agent(host).name for host in sr.hosts]) == (False, ["host-2"])


async def test_a_copy_of_a_folder_is_not_shared(hosts: TestHosts, pool: LibvirtPool) -> None:
    """Hosts that have different folders at the path are refused, even if both folders have the same label."""
    spec = folder_spec(hosts)
    await pool.storages.remove((await pool.storages.add(spec)).id)
    hosts[1].run("mount", "--bind", shutil.copytree(spec.path, f"{spec.path}-copy"), spec.path)
    with pytest.raises(Refused, match=r"host host-2: .* is not the folder that the other hosts have"):
        await pool.storages.add(spec)
    assert len((await pool.inventory()).srs) == 2


async def test_a_directory_that_is_not_mounted_has_a_problem(hosts: TestHosts, pool: LibvirtPool) -> None:
    """The other host still reaches it, and its disks stay known."""
    spec = folder_spec(hosts)
    sr = (await pool.storages.add(spec)).id
    await pool.create_disk(DiskSpec("v1", "v1", MIB, sr))
    hosts[0].run("mount", "-t", "tmpfs", "none", spec.path)
    found = await facts(pool, sr)
    assert (len(found.hosts), [each[:12] for each in found.problems]) == (1, ["host host-1:"])
    assert hosts[0].run("ls", "-A", spec.path).stdout == ""
    assert "v1" in pool.hosts.view.disks


async def test_a_host_that_was_away_learns_of_additions_and_removals(hosts: TestHosts, pool: LibvirtPool) -> None:
    """This needs no memory in the controller, and the host's old definition does not bring removed storage back."""
    old = await pool.storages.add(folder_spec(hosts))
    stale = (await hosts[1].agent.call(Describe())).definitions
    hosts[1].kill_agent()
    await pool.storages.remove(old.id)
    new = await pool.storages.add(folder_spec(hosts))
    assert (new.hosts, new.absent_hosts, await facts(pool, old.id)) == (("host-1",), ("host-2",), None)
    hosts[1].start_agent()
    await hosts[0].agent.call(KeepDefinitions(stale))
    async with hosts.running_pool(MemoryNotes()) as restarted:
        assert await facts(restarted, old.id) is None
        while len((await facts(restarted, new.id)).hosts) < 2:
            await trio.sleep(0.1)
        await restarted.storages.spread()
    assert [sr.facts.uuid for sr in (await hosts[1].agent.call(Describe())).srs][1:] == [new.id]


@needs_tgt
async def test_a_lun_s_password_reaches_hosts_and_nothing_else(hosts: TestHosts, pool: LibvirtPool) -> None:
    """A wrong one is refused, a host that was away gets the new one, and only files of mode 600 hold it."""
    with Tgt(hosts) as tgt:
        spec = tgt.new_lun(256 * MIB)
        with pytest.raises(Refused, match=r"host host-1: LUN 1 of .*Authentication failure"):
            await pool.storages.add(replace(spec, secret="the wrong password"))
        sr = (await pool.storages.add(spec)).id
        await pool.create_disk(DiskSpec("v1", "v1", 0, sr, Image(b"\1" * MIB)))
        hosts[1].kill_agent()
        tgt.admin("account", "unbind", f"--user={tgt.USER}")
        tgt.add_account("second", "another password")
        await pool.storages.change(sr, StorageChange(user="second", secret="another password"))
        hosts[1].start_agent()
        assert "Authentication failure" in (await facts(pool, sr)).problems[0]
        await pool.storages.spread()
        assert len((await facts(pool, sr)).hosts) == 2
        assert await exported(pool, "v1") == b"\1" * MIB

        def files_with_password() -> list[Path]:
            paths = [*hosts.folder.glob("h?/**/*"), *hosts.folder.glob("*.log")]
            return [path for path in paths if path.is_file() and b"another password" in path.read_bytes()]

        assert [stat.S_IMODE(path.stat().st_mode) for path in files_with_password()] == [0o600] * 2
        assert b"another password" not in pack(await hosts[0].agent.call(Describe()))
        await pool.delete_disk("v1")
        await pool.storages.remove(sr)
        assert files_with_password() == []
