"""Changed blocks under a real QEMU: each list is exact, or is refused with a reason."""

from __future__ import annotations

import itertools
import json
import os
import random
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest
import trio

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.capabilities import BACKUP_DISK, SCRATCH_DISK, Consistency
from scheduler.drivers.hypervisor import DiskSpec, HypervisorError, Migration, PowerAction, PowerState, Refused
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.controller.driver import LibvirtPool
from tests.scheduler.libvirt.idle import MIB, idle_spec, place_of, until, write_through_qemu
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.hosts import TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Tgt, needs_tgt

pytestmark = [pytest.mark.cluster, needs_hosts]

WRITE_BYTES = 4096


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


class History:
    """A server `s1` with a second disk `d`, and what that disk truly holds.

    `written` has the blocks that were written since the last good backup; it is None after an event that may lose track.
    """

    def __init__(self, hosts: TestHosts, pool: LibvirtPool) -> None:
        self.hosts, self.pool, self.host, self.random = hosts, pool, hosts[0], random.Random(0)
        self.truth, self.stored = bytearray(16 * MIB), b""
        self.written: set[int] | None = None
        self.base, self.kept, self.sr, self.numbers = "", b"", "", itertools.count()
        self.refusals: list[str] = []

    async def begin(self, *, shared: bool = False) -> None:
        """On local or shared storage."""
        uuid, self.sr = await place_of(self.pool, self.host)
        if shared:
            if not any(sr.shared for sr in (await self.pool.inventory()).srs):
                await self.pool.storages.add(StorageSpec("shared", StorageKind.SHARED, path=str(self.hosts.shared)))
            self.sr = next(sr.uuid for sr in (await self.pool.inventory()).srs if sr.shared)
        await self.pool.create_server(idle_spec("s1", self.sr, disks=(DiskSpec("d", "d", 16 * MIB, self.sr),)), uuid)
        await self.start()

    async def content(self, disk_id: str) -> bytes:
        """Read whole."""
        return await exported(self.pool, disk_id)

    async def runs(self) -> bool:
        """Whether it has a domain."""
        return (await self.pool.find_server("s1")).power is PowerState.RUNNING

    async def snapshot(self) -> str:
        """As a backup's first stage."""
        backups, name = self.pool.backups, f"{BACKUP_DISK}{next(self.numbers)}"
        assert await backups.track_changes("d") == await backups.track_changes("s1-root") == ""
        taken = await backups.snapshot_together([("s1-root", f"{name}-0", "root"), ("d", f"{name}-1", "d")])
        assert taken is (Consistency.NOT_FROZEN if await self.runs() else Consistency.UNUSED)
        await backups.drop_data(f"{name}-0")
        return f"{name}-1"

    async def backup(self) -> None:
        """The increment on top of the last backup gives the disk's true content."""
        backups, snapshot = self.pool.backups, await self.snapshot()
        try:
            changed = await backups.changed_blocks(self.base, snapshot, BLOCK_BYTES)
        except Refused as error:
            if self.written is not None:
                raise
            self.refusals.append(str(error))
            image = bytearray(await self.content(snapshot))
        else:
            assert self.written is None or changed == sorted(self.written)
            image = bytearray(self.stored.ljust(len(self.truth), b"\0"))
            async with backups.open_snapshot(snapshot) as read:
                for at in (index * BLOCK_BYTES for index in changed):
                    image[at : at + BLOCK_BYTES] = await read(at, BLOCK_BYTES)
        assert hash(bytes(image)) == hash(bytes(self.truth))
        self.base, self.stored, self.written = snapshot, bytes(image), set()
        await self.drop(snapshot)

    async def drop(self, snapshot: str) -> None:
        """Once its reader has ended."""

        async def is_gone() -> bool:
            with suppress(HypervisorError):
                await self.pool.backups.drop_data(snapshot)
            return snapshot not in self.pool.hosts.view.disks

        await until(is_gone)

    async def write(self) -> None:
        """Data, or zeros over a whole block. A halted server is started for it."""
        await self.start()
        index, value = (
            self.random.randrange(len(self.truth) // BLOCK_BYTES),
            self.random.choice((0, *range(1, 256, 60))),
        )
        length = WRITE_BYTES if value else BLOCK_BYTES
        offset = index * BLOCK_BYTES + self.random.randrange(BLOCK_BYTES // length) * length
        write_through_qemu(self.host, "s1", 1, offset, length, value)
        self.truth[offset : offset + length] = bytes([value]) * length
        if self.written is not None:
            self.written.add(index)

    async def start(self) -> None:
        """Unless it runs."""
        await self.pool.power("s1", PowerAction.START)

    async def stop(self) -> None:
        """QEMU closes its files."""
        await self.pool.power("s1", PowerAction.CUT)

    async def suspend(self) -> None:
        """And resume."""
        await self.start()
        await self.pool.power("s1", PowerAction.SUSPEND)
        await self.pool.power("s1", PowerAction.RESUME)

    async def failed_backup(self) -> None:
        """Or one that was deleted, or that the database has forgotten. Many in a row may push out the last good one."""
        await self.drop(await self.snapshot())

    async def user_snapshot(self) -> None:
        """It replaces the last one, whose layers are merged."""
        await self.merge()
        await self.pool.snapshot_server("s1", "kept", "kept")
        self.kept = bytes(self.truth)

    async def merge(self) -> None:
        """Deleting a server's snapshot merges all that can be merged."""
        await self.pool.snapshot_server("s1", "kept", "kept")
        await self.pool.delete_server_snapshot("kept")
        self.kept = b""

    async def revert(self) -> None:
        """If there is a snapshot."""
        if self.kept:
            await self.pool.revert_server("s1", "kept")
            self.truth, self.written = bytearray(self.kept), None

    async def grow(self) -> None:
        """By a block."""
        self.truth += bytes(BLOCK_BYTES)
        await self.pool.resize_disk("d", len(self.truth))

    async def restore(self) -> None:
        """Other content takes the disk's place, as in a rebuild too."""
        await self.stop()
        self.truth, self.written = bytearray(self.random.randbytes(MIB).ljust(len(self.truth), b"\0")), None
        await self.pool.create_disk(
            DiskSpec(f"{SCRATCH_DISK}1", "d", len(self.truth), self.sr, Image(bytes(self.truth)))
        )
        await self.pool.backups.replace_disk("d", f"{SCRATCH_DISK}1")

    async def migrate(self) -> None:
        """To the other host, with its disks unless they are shared."""
        self.host = next(host for host in self.hosts.hosts if host is not self.host)
        uuid, local = await place_of(self.pool, self.host)
        if not self.pool.hosts.view.srs[self.sr].facts.shared:
            self.sr, self.written = local, None
        await self.pool.migrate("s1", Migration(uuid, dict.fromkeys(("s1-root", "d"), self.sr)))

    async def crash_qemu(self) -> None:
        """kill -9."""
        await self.start()
        self.host.run("sh", "-c", "kill -9 $(cat /run/libvirt/qemu/ringstead-s1.pid)")
        self.written = None

        async def is_off() -> bool:
            return not await self.runs()

        await until(is_off)

    async def crash_host(self) -> None:
        """With all its processes."""
        self.host.power_cut()
        self.host.power_on()
        self.written = None
        await self.await_hosts()

    async def crash_agent(self, step: int | None = None) -> bool:
        """At that step of a backup's first stage, or at some step. False if the stage has fewer."""
        plan = self.hosts.folder / "plan"
        self.host.kill_agent()
        self.host.start_agent(("-m", "tests.support.dying_agent", str(plan)))
        await self.await_hosts()
        plan.write_text(str(self.random.randrange(40) if step is None else step))
        with suppress(HypervisorError):
            await self.snapshot()
        has_died = not plan.exists()
        plan.unlink(missing_ok=True)
        self.host.kill_agent()
        self.host.start_agent()
        await self.await_hosts()
        for disk_id in [each for each in self.pool.hosts.view.disks if each.startswith(BACKUP_DISK)]:
            await self.drop(disk_id)
        return has_died

    async def await_hosts(self) -> None:
        """Until all answer."""

        async def are_live() -> bool:
            view = await self.pool.hosts.refresh(self.pool.hosts.view.hosts)
            return all(map(view.is_live, view.hosts))

        await until(are_live)

    async def play(self, events: str) -> None:
        """Methods by name."""
        for event in events.split():
            print(event, end=" ")
            await getattr(self, event)()


def layers_of(hosts: TestHosts) -> list[Path]:
    """Of all disks, without cached images."""
    return [path for path in hosts.folder.glob("**/layers/*.qcow2") if not path.name.startswith("image-")]


def bitmaps_in(path: Path) -> list[str]:
    """Their names."""
    info = subprocess.run(
        ["qemu-img", "info", "-U", "--output=json", "-f", "qcow2", path], capture_output=True, check=True
    )
    return [each["name"] for each in json.loads(info.stdout)["format-specific"]["data"].get("bitmaps", ())]


@pytest.fixture
async def history(hosts: TestHosts) -> AsyncIterator[History]:
    """Nothing is left afterwards."""
    made = History(hosts, hosts.pool())
    yield made
    with trio.CancelScope(shield=True):
        for server_id in ("s1", "s2"):
            await made.pool.destroy_server(server_id)
        for disk_id in list(made.pool.hosts.view.disks):
            await made.drop(disk_id)
    assert layers_of(hosts) == []


async def test_changes_are_exact_across_stops_snapshots_merges_and_growth(history: History) -> None:
    """Only the first backup is read whole, and no layer has a second bitmap."""
    await history.begin()
    await history.play("backup write merge grow write backup write stop merge backup merge backup")
    assert len(history.refusals) == 1
    assert {tuple(bitmaps_in(path)) for path in layers_of(history.hosts)} <= {(), ("ringstead",)}


async def test_backups_of_a_running_server_change_no_backing_file(history: History) -> None:
    """AppArmor would deny it. The chains stay short, and the changes exact."""
    await history.begin()
    for _ in range(4):
        sources = fromstring(history.host.virsh("dumpxml", "ringstead-s1")).iterfind(".//backingStore/source")
        with ExitStack() as stack:
            files = [stack.enter_context(Path(each.get("file")).open("rb")) for each in sources]
            before = [os.fstat(file.fileno()).st_mtime_ns for file in files]
            await history.play("write backup")
            await until(lambda: trio.to_thread.run_sync(lambda: len(layers_of(history.hosts)) == 4))
            assert [os.fstat(file.fileno()).st_mtime_ns for file in files] == before
    assert (len(before), len(history.refusals)) == (3, 1)


@full_size_only
async def test_a_crash_costs_one_whole_read(history: History) -> None:
    """The disk can still grow, which QEMU refuses with a broken bitmap."""
    await history.begin()
    await history.play(
        "backup stop write crash_qemu write grow backup write backup write crash_qemu backup write backup"
    )
    assert ["crash" in each for each in history.refusals] == [False, True, True]


@full_size_only
async def test_a_live_migration_on_shared_storage_keeps_track(history: History) -> None:
    """So does a move of the halted server."""
    await history.begin(shared=True)
    await history.play("backup write migrate write backup write stop migrate write backup")
    assert len(history.refusals) == 1


@full_size_only
async def test_a_volume_is_tracked_from_server_to_server(history: History) -> None:
    """Its backup's snapshot can still be read after the server and the volume were deleted."""
    await history.begin()
    pool, backups, (uuid, sr) = history.pool, history.pool.backups, await place_of(history.pool, history.host)
    await pool.create_disk(DiskSpec("v", "v", 8 * MIB, sr))
    await backups.track_changes("v")
    assert await backups.snapshot_together([("v", "backup-a", "a")]) is Consistency.UNUSED
    await backups.drop_data("backup-a")
    await pool.attach_disk("s1", "v")
    write_through_qemu(history.host, "s1", 2, 0, 512, 1)
    await pool.destroy_server("s1")
    await pool.create_server(idle_spec("s2", sr), uuid)
    await pool.attach_disk("s2", "v")
    await pool.power("s2", PowerAction.START)
    write_through_qemu(history.host, "s2", 1, 6 * MIB, 512, 2)
    await backups.snapshot_together([("v", "backup-b", "b")])
    await pool.destroy_server("s2")
    await pool.delete_disk("v")
    assert await backups.changed_blocks("backup-a", "backup-b", BLOCK_BYTES) == [0, 3]
    assert (await history.content("backup-b"))[:: 2 * MIB] == b"\1\0\0\2"


EVENTS = [
    "stop",
    "suspend",
    "failed_backup",
    "user_snapshot",
    "merge",
    "revert",
    "grow",
    "restore",
    "migrate",
    "crash_qemu",
    "crash_agent",
    "crash_host",
]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=full_size_only) for seed in range(1, 5))])
async def test_no_history_makes_an_increment_wrong(history: History, seed: int) -> None:
    """Every event once, in a seeded order with writes and backups in between."""
    history.random.seed(seed)
    await history.begin(shared=bool(seed % 2))
    await history.play("write backup user_snapshot")
    for event in history.random.sample(EVENTS, len(EVENTS)):
        before, after = history.random.choice(("", "write", "write")), history.random.choice(("", "write"))
        await history.play(f"{before} {event} {after} {history.random.choice(('', 'backup'))}")
    await history.play("backup")


@full_size_only
async def test_an_agent_that_dies_in_a_backup_loses_no_track(history: History) -> None:
    """At every seventh step. No checkpoint stays."""
    await history.begin()
    await history.play("backup")
    for step in itertools.count(0, 7):
        await history.write()
        has_died = await history.crash_agent(step)
        await history.play("write backup")
        if not has_died:
            break
    assert (step > 14, len(history.refusals)) == (True, 1)
    assert history.host.virsh("checkpoint-list", "ringstead-s1") == ""


def paused_count(host: TestHost) -> int:
    """Of its domains."""
    return len(host.virsh("list", "--state-paused", "--name").split())


@full_size_only
@needs_tgt
async def test_a_raw_disk_is_captured_with_the_others_and_read_whole(history: History) -> None:
    """A volume on iSCSI is copied before its guest is paused, and the guest runs on afterwards."""
    await history.begin()
    pool, wanted = history.pool, [("d", "backup-a-0", "d"), ("v", "backup-a-1", "v")]
    with Tgt(history.hosts) as tgt:
        sr = (await pool.storages.add(tgt.new_lun(256 * MIB))).id
        await pool.create_disk(DiskSpec("v", "v", 8 * MIB, sr))
        await pool.attach_disk("s1", "v")
        assert "no dirty bitmaps" in await pool.backups.track_changes("v")
        for value in (1, 2):
            write_through_qemu(history.host, "s1", 2, 2 * MIB, 512, value)
            assert await pool.backups.snapshot_together(wanted) is Consistency.NOT_FROZEN
        write_through_qemu(history.host, "s1", 2, 0, 512, 3)
        assert ((await history.content("backup-a-1"))[:: 2 * MIB], paused_count(history.host)) == (b"\0\2\0\0", 0)
        await pool.destroy_server("s1")
        for disk_id in ("backup-a-1", "v"):
            await history.drop(disk_id)
        await pool.storages.remove(sr)
