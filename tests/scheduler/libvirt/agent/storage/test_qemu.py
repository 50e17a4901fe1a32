"""`qemu-nbd` and the NBD client together."""

from __future__ import annotations

from contextlib import aclosing
from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.drivers.nbd import ALLOCATION, DIRTY, READS_AS_ZEROS, NbdClient
from scheduler.libvirt.agent.storage import qemu

pytestmark = pytest.mark.cluster

MIB = 1 << 20


async def test_blocks_with_data_and_dirty_blocks_are_listed(tmp_path: Path) -> None:
    """Also beyond 4 GiB, and for a write that crosses a block's end. Nobody opens a disk that is being written."""
    path, bitmap = tmp_path / "disk.qcow2", "qemu:dirty-bitmap:since"
    await qemu.img("create", "-f", "qcow2", path, "5G")

    async def write(offset: int) -> None:
        async with qemu.served(qemu.qcow2(path), writable=True) as stream, aclosing(NbdClient(stream, "d")) as client:
            await client.handshake("", None)
            await client.write(offset, b"ab")
            await client.flush()
            with pytest.raises(TryAgain):
                async with qemu.served(qemu.qcow2(path)):
                    pass

    await write(MIB - 1)
    await qemu.img("bitmap", "--add", "-f", "qcow2", path, "since")
    await write(4500 * MIB)
    async with qemu.served(qemu.qcow2(path), "--bitmap=since") as stream, aclosing(NbdClient(stream, "d")) as client:
        await client.handshake("", None, (ALLOCATION, bitmap))
        assert await client.blocks_with(ALLOCATION, READS_AS_ZEROS, MIB, is_set=False) == [0, 1, 4500]
        assert await client.blocks_with(bitmap, DIRTY, MIB) == [4500]
        assert await client.read(4499 * MIB, 2 * MIB) == bytes(MIB) + b"ab".ljust(MIB, b"\0")
        with pytest.raises(Refused, match="cannot write"):
            await client.write(0, b"x")
