"""Reads all disks on the ring through one host's disk service, of this release or an earlier one."""

from __future__ import annotations

import hashlib
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path

import trio

from ringstead.settings.cluster_key import load_wire_key
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.nbd import ALLOCATION, READS_AS_ZEROS, NbdClient
from scheduler.drivers.replication import COPIES, Replication
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.wire import UNIX, Access, Agent
from storage_node.wire.sockets import unix_name
from tests.support.waiting import until

PIECE_BYTES = 1 << 20


@dataclass(frozen=True)
class RingReader:
    """`folder` is the host's `data_dir`, as seen from this process."""

    folder: Path
    key_file: Path

    def disks(self) -> list[Disk]:
        """List the disks and snapshots. The list is empty while the service does not know them all."""
        try:
            listed = trio.run(self._service().call, ring.ListRingDisks())
        except HypervisorError:
            return []
        return [] if listed.problem else list(listed.disks)

    def until_current(self, *, with_checksums: bool = False) -> None:
        """Wait until every disk has all its copies. Each must have checksums then, or none."""

        def is_done(copies: Replication) -> bool:
            return len(copies.current) == COPIES and copies.has_checksums == with_checksums

        def are_done() -> bool:
            disks = self.disks()
            return bool(disks) and all(is_done(disk.replication) for disk in disks)

        until(are_done, self.disks, poll_s=0.5)

    def digests(self) -> dict[str, str]:
        """Compute a digest of each disk's size and bytes, by its id."""
        return {disk.disk_id: trio.run(self._digest, disk) for disk in self.disks()}

    def read(self, disk_id: str, offset: int, length: int) -> bytes:
        """Read a part of one disk."""

        async def read() -> bytes:
            async with aclosing(await self._connect(disk_id)) as client:
                return await client.read(offset, length)

        return trio.run(read)

    async def _digest(self, disk: Disk) -> str:
        """Hash the pieces that are not zeros, with their offsets. So it does not matter which zeros are stored."""
        digest = hashlib.sha256(b"%d" % disk.size_bytes)
        async with aclosing(await self._connect(disk.disk_id)) as client:
            for index in await client.blocks_with(ALLOCATION, READS_AS_ZEROS, PIECE_BYTES, is_set=False):
                offset = index * PIECE_BYTES
                piece = await client.read(offset, min(PIECE_BYTES, disk.size_bytes - offset))
                if piece != bytes(len(piece)):
                    digest.update(b"%d" % offset + piece)
        return digest.hexdigest()[:16]

    async def _connect(self, disk_id: str) -> NbdClient:
        export = await self._service().call(ring.ExportRingDisk(disk_id))
        socket = self.folder / Path(export.socket).name  # the service names it as the host sees it
        with unix_name(str(socket)) as path:
            client = NbdClient(await trio.open_unix_socket(path), disk_id)
        await client.handshake(export.name, None, (ALLOCATION,))
        return client

    def _service(self) -> Agent:
        address = f"{UNIX}{self.folder / ring.FOLDER / ring.CONTROL_SOCKET}"
        return Agent("host", address, Access(load_wire_key(self.key_file)))
