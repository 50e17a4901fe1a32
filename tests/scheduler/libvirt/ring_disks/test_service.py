"""The disk service on real sockets and files. The simulator and the fault run try crashes."""

import filecmp
import math
import random
import shutil
import socket
import subprocess

import pytest
import trio

from bench.disks.hosts import MIB, all_current
from scheduler.drivers.hypervisor import NextSr, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.nbd import NbdClient
from scheduler.drivers.replication import CopyState
from scheduler.libvirt.blocks import allocated_blocks
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import nbd, service, upkeep, write_list
from tests.scheduler.libvirt.ring_disks.services import services

DATA = random.Random(1).randbytes(MIB)
OTHER = random.Random(2).randbytes(MIB)
pytestmark = pytest.mark.usefixtures("short_waits")


def assert_equal_copies(*hosts):
    """Files may end in holes of different lengths."""
    first, *others = [{path.name: path.read_bytes().rstrip(b"\0") for path in host.files()} for host in hosts]
    assert any(first.values())
    assert all(each == first for each in others)


@pytest.mark.medium
async def test_a_write_is_on_three_copies_and_a_trim_frees_all(tmp_path):
    """QEMU's own client writes, with FUA too, and reads; the disk is thin before and after."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        export = await a.call(ring.ExportRingDisk("disk", "web"))

        async def qemu_io(*commands):
            url = f"nbd+unix:///{export.name}?socket={export.socket}"
            arguments = [word for command in commands for word in ("-c", command)]
            done = await trio.run_process(
                ["qemu-io", "-f", "raw", "-d", "unmap", *arguments, url], stdout=subprocess.DEVNULL
            )
            assert done.returncode == 0

        await qemu_io("write -P 7 1M 8M", "write -f -P 9 100 3", "flush", "read -P 7 1M 8M", "read -P 9 100 3")
        assert_equal_copies(a, b, c)
        assert all(8 * MIB <= host.files()[0].stat().st_blocks * 512 < 9 * MIB for host in (a, b, c))
        await qemu_io("discard 0 256M", "flush", "read -P 0 0 16M")
        assert all(host.files()[0].stat().st_blocks * 512 < MIB // 8 for host in (a, b, c))


@pytest.mark.medium
async def test_a_returning_copy_gets_only_what_it_has_missed(tmp_path):
    """The guest goes on with two copies, and the third catches up by itself."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            for at in range(8):
                await disk.write(at * MIB, DATA)
            await c.stop()
            await disk.write(3 * MIB, OTHER)
            await disk.flush()
            await a.until(lambda found: found.copies[2].state is CopyState.AWAY)
            await c.start()
            await a.until(all_current)
            (opened,) = a.service.node.opened.values()
            assert opened.writer.copied_bytes <= MIB
        assert_equal_copies(a, b, c)


@pytest.mark.medium
async def test_a_guest_waits_for_a_majority(tmp_path):
    """With one copy a write is neither acknowledged nor failed."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        async with a.open() as disk, trio.open_nursery() as nursery:
            await disk.write(0, DATA)
            await b.stop()
            await c.stop()
            nursery.start_soon(disk.write, 0, OTHER)
            await a.until_node(lambda node: any(work.problem for work in node.listing.writers))
            assert len(nursery.child_tasks) == 1
            with pytest.raises(NextSr):
                await a.find()
            await c.start()
        assert_equal_copies(a, c)


@pytest.mark.medium
async def test_the_old_holder_cannot_write_after_a_handover(tmp_path):
    """The target reads through the holder before, and the old guest is refused after."""
    async with services(tmp_path, "abcd") as (a, _, _, d):
        await a.create()
        async with a.open() as source, d.open() as target:
            await source.write(0, DATA)
            assert await target.read(0, MIB) == DATA
            with pytest.raises(Refused):
                await target.write(0, OTHER)
            await d.change(holder="d")
            await target.write(0, OTHER)
            with pytest.raises(Refused):
                await source.write(0, DATA)
            assert await target.read(0, MIB) == OTHER


@pytest.mark.parametrize("reads", ["disk", "snapshot"])
async def test_a_host_that_missed_a_takeover_serves_no_old_data(tmp_path, monkeypatch, reads):
    """Its writer and its own copy were left out of the election. A client that connects later gets the newest state."""
    monkeypatch.setattr(upkeep, "EVERY_S", (math.inf, math.inf))  # the upkeep would notice it a moment later
    async with services(tmp_path) as (a, _, c):
        await c.create()
        await c.change(holder="", attached_to="")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            a.service.node.peers["c"].address = f"127.0.0.1:{closed.getsockname()[1]}"
            await a.change(holder="a", attached_to="web")
            async with a.open() as guest:
                await guest.write(0, DATA)
            await a.snapshot("snapshot")
            async with c.open(reads, "") as tool:
                assert await tool.read(0, MIB) == DATA


@pytest.mark.medium
async def test_an_export_serves_only_its_server(tmp_path):
    """A guest loses a volume that went to another server, a tool cannot write, and a guessed name opens nothing."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        export = await a.call(ring.ExportRingDisk("disk", "web"))
        async with a.open() as guest, a.open(server_id="") as tool:
            await guest.write(0, DATA)
            with pytest.raises(Refused):
                await tool.write(0, OTHER)
            await a.change(attached_to="other")
            with pytest.raises(Refused):
                await guest.read(0, 512)
        async with await trio.open_unix_socket(export.socket) as stream:
            with pytest.raises(Unreachable):
                await NbdClient(stream, "disk").handshake(export.name.replace(".web.", ".other."), None)


async def test_a_dead_clients_remaining_writes_are_dropped(tmp_path):
    """Behind a request that has waited, they could land after those of the next guest."""
    async with services(tmp_path) as (a, _, _):
        await a.create()
        export = await a.call(ring.ExportRingDisk("disk", "web"))
        async with await trio.open_unix_socket(export.socket) as stream:
            await NbdClient(stream, "disk").handshake(export.name, None)
            status, write = (
                nbd._REQUEST.pack(nbd._REQUEST_MAGIC, 0, kind, 0, 0, 512) for kind in (nbd._BLOCK_STATUS, nbd._WRITE)
            )
            await stream.send_all(status + write + DATA[:512])
        await a.until_node(lambda node: not a.service.clients)
        async with a.open() as disk:
            assert await disk.read(0, 512) == bytes(512)


@pytest.mark.medium
async def test_snapshots_reverts_and_merges(tmp_path):
    """Each snapshot keeps its content, and deleted ones leave one layer."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await a.snapshot("one")
            await disk.write(512, OTHER[:1024])
            await a.snapshot("two")
            await disk.write(9 * MIB, OTHER)
            assert await allocated_blocks(disk) == [0, 4]
        mixed = DATA[:512] + OTHER[:1024] + DATA[1536:]
        for name, content in (("one", DATA), ("two", mixed)):
            async with b.open(name, "") as snapshot:
                assert await snapshot.read(0, MIB) == content
        await a.call(ring.RevertRingDisk(await a.find(), await a.find("two")))
        async with a.open() as disk:
            await disk.write(MIB, OTHER)
            for name in ("one", "two"):
                await b.call(ring.DeleteRingDisk(name))
            await a.until_node(lambda node: all(len(g.record.layout.layers) == 1 for g in node.catalog.groups.values()))
            assert await disk.read(0, 10 * MIB) == mixed + OTHER + bytes(8 * MIB)
            await disk.flush()
        assert [path.name for path in c.files()] == ["1.data"]
        assert_equal_copies(a, b, c)


@pytest.mark.medium
async def test_without_format_5_changed_blocks_outlast_a_restart_and_a_move(tmp_path):
    """Backups stay incremental unless a writer has crashed. The copies have no file that release 0.4 does not know."""
    async with services(tmp_path, checksums=False) as (a, b, _):
        await a.create()
        await a.call(ring.TrackRingDisk(await a.find()))
        await a.snapshot("old")
        await a.call(ring.DeleteRingDisk("old"))
        async with a.open() as disk:
            await disk.write(2 * MIB, DATA)
        await a.stop()
        await a.start()
        async with a.open() as disk:
            await disk.write(6 * MIB, DATA)
            await b.change(holder="b")
        async with b.open() as disk:
            await disk.write(10 * MIB, DATA)
            await b.snapshot("new")
            assert await a.call(ring.RingChanges("old", "new")) == [1, 3, 5]
            b.service.node.close(*b.service.node.opened.values())
        await b.snapshot("newest")
        with pytest.raises(Refused, match="lost"):
            await b.call(ring.RingChanges("new", "newest"))
        assert not list(tmp_path.rglob(write_list.NAME))


@pytest.mark.medium
async def test_changed_blocks_outlast_a_stop_of_all_hosts(tmp_path, monkeypatch):
    """The copies stay until the writer, which stops a moment later, has stored its list."""
    monkeypatch.setattr(service, "PEERS_STOP_S", 60.0)
    async with services(tmp_path) as (a, b, c):
        await a.create()
        await a.call(ring.TrackRingDisk(await a.find()))
        await a.snapshot("old")
        async with a.open() as disk, trio.open_nursery() as nursery:
            await disk.write(2 * MIB, DATA)
            for host in (b, c):
                nursery.start_soon(host.stop)
                while not host.service.node.nursery.cancel_scope.cancel_called:
                    await trio.lowlevel.checkpoint()
            await a.stop()
        for host in (a, b, c):
            await host.start()
        await a.snapshot("new")
        assert await a.call(ring.RingChanges("old", "new")) == [1]


@pytest.mark.medium
async def test_a_disk_takes_the_content_of_another(tmp_path):
    """It keeps its id and its snapshots, and the other one's files go."""
    async with services(tmp_path) as (a, b, _):
        await a.create()
        await a.create("restored", 512 * MIB)
        for name, content in (("disk", DATA), ("restored", OTHER)):
            async with a.open(name) as disk:
                await disk.write(MIB, content)
        await a.snapshot("before")
        new = await a.find("restored")
        await b.call(ring.ReplaceRingDisk("disk", "restored", await b.find()))
        assert ((await b.find()).uuid, await b.find("restored")) == (new.uuid, None)
        async with a.open() as disk, a.open("before", "") as snapshot:
            assert (disk.size_bytes, await disk.read(MIB, MIB), await snapshot.read(MIB, MIB)) == (
                512 * MIB,
                OTHER,
                DATA,
            )
        await b.until_node(lambda node: len(node.listing.copies) == 1)


@pytest.mark.medium
async def test_a_copy_is_replaced_and_the_old_one_goes_when_it_returns(tmp_path):
    """Also if the disk was deleted meanwhile. Then nothing is left on any host."""
    async with services(tmp_path, "abcd") as (a, b, c, d):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await c.stop()
            with pytest.raises(Refused, match="three zones"):
                await b.call(ring.ReplaceCopy("disk", "sr-b", "sr-d"))
            await b.call(ring.ReplaceCopy("disk", "sr-c", "sr-d"))
            await a.until(lambda found: all_current(found) and found.copies[2].sr == "sr-d")
        assert_equal_copies(a, b, d)
        await b.call(ring.DeleteRingDisk("disk"))
        await c.start()
        for host in (c, a, b, d):
            await host.until_node(lambda node: not node.listing.copies)
        assert await c.find() is None


@pytest.mark.medium
async def test_without_checksums_a_scrub_repairs_by_two_against_one(tmp_path):
    """Where all three differ it reports that, and changes nothing."""
    async with services(tmp_path, checksums=False) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await disk.flush()
        for host, offset in ((a, 5), (a, MIB - 1), (b, MIB - 2)):
            with host.files()[0].open("r+b") as file:
                file.seek(offset)
                file.write(bytes([DATA[offset] ^ 1]))
        await c.call(ring.ScrubRingDisk("disk"))
        await c.until(lambda found: found.scrubbed_s and "1 blocks" in found.damage)
        assert [host.files()[0].read_bytes()[: MIB // 2] for host in (a, b, c)] == [DATA[: MIB // 2]] * 3
        assert not filecmp.cmp(a.files()[0], c.files()[0], shallow=False)


@pytest.mark.medium
async def test_a_restored_copy_does_not_vote(tmp_path):
    """With it and one other, the disk waits, until an operator accepts that one."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        async with a.open() as disk:
            await disk.write(0, DATA)
            await disk.flush()
            shutil.copytree(b.directory, tmp_path / "backup")
            await disk.write(0, OTHER)
        with pytest.raises(WrongState):
            await c.call(ring.RecoverRingDisk("disk", ("sr-a", "sr-b", "sr-c")))
        await a.stop()
        await b.stop()
        shutil.copytree(tmp_path / "backup", b.directory, dirs_exist_ok=True)
        await b.start()
        with pytest.raises(NextSr):
            await b.find()
        await c.call(ring.RecoverRingDisk("disk", ("sr-a", "sr-b", "sr-c")))
        await b.change(holder="b")
        async with b.open() as disk:
            assert await disk.read(0, MIB) == OTHER


@pytest.mark.medium
async def test_an_id_is_taken_once(tmp_path):
    """And a change that rests on an old record is refused."""
    async with services(tmp_path) as (a, b, _):
        await a.create()
        with pytest.raises(TryAgain):
            await b.create()
        seen = await b.find()
        await a.change(name="renamed")
        with pytest.raises(TryAgain):
            await b.call(ring.DeleteRingDisk("disk", seen))
