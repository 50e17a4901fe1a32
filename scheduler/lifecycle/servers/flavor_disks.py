"""The ephemeral disk and the swap disk that a flavor gives a server.

Idea: they are the server's own disks and part of its claim, like the further disks of a template. So placement, quotas,
moves, failover, shelving, snapshots and deletion need nothing new, and neither do the drivers. Each is made from a small
raw image that has its file system or swap header. Backups and clones leave their content out, and the new server's build
makes empty ones.

Rejected: blank volumes that are deleted with the server. They would show in Block Storage, count as volumes, and could be
detached, so every front end would need exceptions for them.

Invariant: only a rebuild or the server's deletion destroys what is on the ephemeral disk. Like the root disk, it never
shrinks in a resize.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping

from scheduler.drivers.changes import change_verbs
from scheduler.drivers.hypervisor import DiskSpec, Refused
from scheduler.first_boot.drive import DrivePieces
from scheduler.images.formatted import ext4_start, swap_start
from scheduler.records.disk_ids import FlavorDisk
from scheduler.records.types import ServerRecord
from scheduler.tasks.tools import Job


def specs(server: ServerRecord, srs: Mapping[str, str]) -> tuple[DiskSpec, ...]:
    """Return the specifications of the flavor's disks for a build. `srs` says by disk id where each is claimed."""
    return tuple(_spec(server, kind, srs[kind.of(server.disk_id)]) for kind in server.flavor_disks)


def _spec(server: ServerRecord, kind: FlavorDisk, sr: str, copies: tuple[str, ...] = ()) -> DiskSpec:
    disk_id, size_bytes = kind.of(server.disk_id), server.flavor_disks[kind]
    start = swap_start if kind is FlavorDisk.SWAP else ext4_start
    image = DrivePieces((start(size_bytes, kind.value, uuid.uuid5(uuid.NAMESPACE_OID, disk_id)),))
    return DiskSpec(disk_id, f"{server.name} {kind.name.lower()}", size_bytes, sr, image, copies=copies)


async def provide(job: Job, server: ServerRecord, *, erase: Collection[FlavorDisk] = ()) -> None:
    """Give a halted server's VM the disks of this record, which are claimed already. Those in `erase` are deleted first."""
    hypervisor = job.tools.pools.hypervisor(server.pool_id)
    for kind in erase:
        await change_verbs(hypervisor).remove_disk(server.id, kind.of(server.disk_id))
    if not server.flavor_disks:
        return
    held, _ = await job.holds(server.id)
    shares = {share.disk_id: share for share in held.disks} if held else {}
    present = {disk.disk_id: disk for disk in (await job.tools.pools.poll(server.pool_id, fresh=True)).disks}
    too_small = {}
    for kind, size_bytes in server.flavor_disks.items():
        disk_id = kind.of(server.disk_id)
        if (disk := present.get(disk_id)) is None or disk.unfinished:
            if (share := shares.get(disk_id)) is None:
                raise Refused(f"server {server.name} has no claim for disk {disk_id}; `ringstead reconcile` says why")
            spec = _spec(server, kind, share.sr_id, share.copies_for_new_disk)
            await change_verbs(hypervisor).make_disk(server.id, spec, job.progress)
        elif disk.size_bytes < size_bytes:
            too_small[disk_id] = size_bytes
        await hypervisor.attach_disk(server.id, disk_id)
    for disk_id, size_bytes in too_small.items():  # last, because it cannot be undone
        await hypervisor.resize_disk(disk_id, size_bytes)
