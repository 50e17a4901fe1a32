"""VHD and NBD against QEMU's implementations, since the simulator's are our own."""

from __future__ import annotations

import os
import random
import shutil
import socket
import struct
import subprocess
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
import trio

from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks, VhdImage, VhdReader
from scheduler.drivers.hypervisor import Refused, TryAgain, Unreachable
from scheduler.drivers.nbd import NbdClient
from scheduler.xensim.network.certificate import certificate
from tests.scheduler.site import Site
from tests.scheduler.xen.simulated import Image

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("qemu-nbd"), reason="qemu-img and qemu-nbd are not installed"),
]

DISK = random.Random(1).randbytes(BLOCK_BYTES) + ZEROS + b"end." * 1024


async def read(pieces: AsyncIterator[bytes]) -> dict[int, bytes]:
    """The blocks of a VHD."""
    reader = VhdReader(pieces)
    await reader.read_table()
    return {index: data async for index, data in reader.blocks()}


@pytest.mark.parametrize("indexes", [[], [0, 1 << 20, (1 << 22) - 1], [1 << 22]])
async def test_a_disk_too_large_for_a_vhd_travels_as_a_block_list(indexes: list[int]) -> None:
    """Its length follows the data, and a block beyond the disk's end is refused."""
    wanted = {index: index.to_bytes(4, "big").ljust(BLOCK_BYTES, b"x") for index in indexes}

    async def blocks() -> Blocks:
        for block in wanted.items():
            yield block

    async with (image := VhdImage(8 << 40, indexes, blocks)).open() as pieces:
        file = b"".join([piece async for piece in pieces])
    assert len(file) == image.size_bytes < len(indexes) * BLOCK_BYTES + 100
    async with Image(file).open() as pieces:
        if indexes == [1 << 22]:
            with pytest.raises(Refused, match="beyond the end"):
                await read(pieces)
        else:
            assert await read(pieces) == wanted


async def test_unused_sectors_of_a_small_block_are_zeros() -> None:
    """Also where a block has fewer sectors than a byte of its bitmap has bits."""
    footer = struct.pack(">8s8xQ24xQ4xI448x", b"conectix", 512, 1024, 3)
    header = struct.pack(">8s8xQ4xII988x", b"cxsparse", 1536, 1, 1024)
    table, bitmap = struct.pack(">I508x", 4), b"\x80".ljust(512, b"\0")
    async with Image(footer + header + table + bitmap + b"x" * 1024 + footer).open() as pieces:
        reader = VhdReader(pieces)
        await reader.read_table(any_block_size=True)
        assert [extent async for extent in reader.extents()] == [(0, b"x" * 512 + bytes(512))]


async def test_vhd_both_ways(tmp_path: Path) -> None:
    """We read what QEMU writes, QEMU reads what we write, and a short or foreign file is an error."""
    (tmp_path / "raw").write_bytes(DISK)
    subprocess.run(["qemu-img", "convert", "-O", "vpc", "-o", "force_size", "raw", "theirs"], cwd=tmp_path, check=True)
    theirs = (tmp_path / "theirs").read_bytes()
    async with Image(theirs).open() as pieces:
        found = await read(pieces)

    async def blocks() -> Blocks:
        for block in found.items():
            yield block

    image = VhdImage(len(DISK), [0, 2], blocks)
    async with image.open() as pieces:
        assert (tmp_path / "ours").write_bytes(b"".join([piece async for piece in pieces])) == image.size_bytes
    subprocess.run(["qemu-img", "convert", "-f", "vpc", "ours", "back"], cwd=tmp_path, check=True)
    assert hash((tmp_path / "back").read_bytes()) == hash(DISK)
    for content, error in ((theirs[:BLOCK_BYTES], TryAgain), (DISK, Refused)):
        with pytest.raises(error):
            async with Image(content).open() as pieces, aclosing(pieces):
                await read(pieces)


async def test_nbd_client_reads_from_qemu(tmp_path: Path) -> None:
    """Exactly the bytes asked for, and an error past the end."""
    (tmp_path / "raw").write_bytes(DISK)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = ["sh", "-c", "LISTEN_PID=$$ exec qemu-nbd -r -f raw -x disk raw 3<&0"]
        server = subprocess.Popen(command, cwd=tmp_path, stdin=listener, env={**os.environ, "LISTEN_FDS": "1"})
        try:
            async with aclosing(NbdClient(await trio.open_tcp_stream(*listener.getsockname()), "qemu")) as client:
                await client.handshake("disk", None)
                assert (client.size_bytes, await client.read(512, 1024)) == (len(DISK), DISK[512:1536])
                with pytest.raises(Refused):
                    await client.read(len(DISK), 512)
        finally:
            server.kill()
            server.wait()


async def test_the_simulator_serves_nbd(site: Site, tmp_path: Path) -> None:
    """QEMU copies a disk from it; with TLS, our client refuses another certificate than it was told."""
    site.serve_nbd("insecure_nbd")
    await site.volume("data")
    info = site.xe[0]("VDI.get_nbd_info", site.vdi("data").ref)[0]
    source = f"driver=nbd,host={info['address']},port={info['port']},export={info['exportname']}"
    await trio.run_process(["qemu-img", "convert", "--image-opts", source, str(tmp_path / "copy")])
    assert hash((tmp_path / "copy").read_bytes()) == site.read("data")
    site.xe[0]("network.remove_purpose", site.sim.rows("PIF")[0]["network"], "insecure_nbd")
    site.serve_nbd("nbd")
    other = certificate(tmp_path, [info["address"]])[0].read_text()
    async with aclosing(NbdClient(await trio.open_tcp_stream(info["address"], info["port"]), "host")) as client:
        with pytest.raises(Unreachable, match="certificate"):
            await client.handshake(info["exportname"], other)
