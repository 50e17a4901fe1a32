"""The read-only NBD server of a backup's disks."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio.testing

from scheduler.backup_files.nbd import STORE_AWAY_S_MAX, DiskServer
from scheduler.backups.errors import Damaged
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import HypervisorError, TryAgain
from scheduler.drivers.nbd import NbdClient
from scheduler.libvirt.calls.file_readers import FETCHED, ServeBackupDisks
from scheduler.libvirt.wire import Access, first_error
from tests.scheduler.site import MIB, Site
from tests.support.backup_worker import running_worker


class Disk:
    """Each block is filled with its index. `errors` are raised first."""

    size_bytes = 3 * BLOCK_BYTES

    def __init__(self, *errors: Exception) -> None:
        self.errors = list(errors)
        self.fetched: list[int] = []

    async def block(self, index: int) -> bytes:
        if self.errors:
            raise self.errors.pop()
        self.fetched.append(index)
        return bytes([index]) * BLOCK_BYTES


@asynccontextmanager
async def client_of(disk: Disk, export: str = "1") -> AsyncIterator[NbdClient]:
    ours, theirs = trio.testing.memory_stream_pair()
    with first_error():
        async with trio.open_nursery() as nursery, ours:
            nursery.start_soon(DiskServer([disk]).serve, theirs)
            client = NbdClient(ours, "the server")
            await client.handshake(export, None)
            yield client


async def test_small_reads_fetch_a_block_once(autojump_clock: trio.abc.Clock) -> None:
    """A read may cross blocks, and waits for a store that is away."""
    async with client_of(disk := Disk(TryAgain("away"), TryAgain("away"))) as client:
        assert await client.read(2 * BLOCK_BYTES - 2, 4) == b"\1\1\2\2"
        assert (await client.read(BLOCK_BYTES, 1), disk.fetched) == (b"\1", [1, 2])


async def test_nothing_else_can_be_reached() -> None:
    """Reading beyond the end, writing, and other exports fail."""
    async with client_of(Disk()) as client:
        with pytest.raises(HypervisorError):
            await client.read(Disk.size_bytes, 512)
        with pytest.raises(HypervisorError):
            await client.write(0, bytes(512))
    with pytest.raises(HypervisorError):
        async with client_of(Disk(), "2"):
            pass


@pytest.mark.parametrize("errors", [[Damaged("a patch is wrong")], [TryAgain("away")] * 100])
async def test_an_unreadable_block_ends_the_server(
    errors: list[Exception], autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest never gets an I/O error, which it might hide."""
    monkeypatch.setattr("scheduler.drivers.nbd.STALL_S", 10 * STORE_AWAY_S_MAX)
    with pytest.raises(type(errors[0])):
        async with client_of(Disk(*errors)) as client:
            await client.read(0, 512)
    assert trio.current_time() < 2 * STORE_AWAY_S_MAX


@pytest.mark.slow
@pytest.mark.parametrize("has_format_5", [False, True])
async def test_the_worker_exports_a_backup_of_either_format(site: Site, tmp_path: Path, has_format_5: bool) -> None:
    """The backup is from XCP-ng. Fetched bytes are counted, and the export ends with its call."""
    object.__setattr__(site.tools, "has_format_5", lambda: has_format_5)
    await site.volume("data")
    site.write("data", 5 * MIB, data := random.Random(1).randbytes(100_000))
    backup = await site.backup("one", volume="data")
    assert bool(await site.objects.names("blocks/")) != has_format_5
    call = ServeBackupDisks(backup.source_id, backup.id, str(tmp_path / "nbd"))
    async with running_worker(tmp_path, Access(b"key"), site.objects) as worker:
        async with worker.download(call) as counts:
            (count,) = FETCHED.unpack(await anext(counts))
            assert count < 10_000
            client = NbdClient(stream := await trio.open_unix_socket(call.socket), "the worker")
            await client.handshake("1", None)
            assert await client.read(5 * MIB, len(data)) == data
            while count < len(data):
                (count,) = FETCHED.unpack(await anext(counts))
            assert count < 2 * len(data)
        async with stream:
            assert await stream.receive_some() == b""
