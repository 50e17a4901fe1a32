"""Removes cached copies of images that are no longer needed.

Deleting an image does not wait for pools, some of which may be down. Instead each controller compares the pools' copies with
the records now and then. Removing a copy too many costs one upload and no data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

import structlog
from sqlalchemy import Connection

from scheduler.drivers.hypervisor import DiskFacts, HypervisorError
from scheduler.records import store
from scheduler.records.compute.templates import data_images
from scheduler.records.disk_ids import cached_image
from scheduler.records.types import ImageRecord
from scheduler.tasks.tools import Tools
from scheduler.transactions.operations import open_task_count

log = structlog.get_logger("scheduler.images")

SWEEP_S: Final = 30.0


def needless(disks: Iterable[DiskFacts], image_ids: Collection[str], *, idle: bool) -> set[str]:
    """Return the uuids of needless copies of images.

    Those are the copies of deleted images, and while no task is open also broken uploads and second copies on an SR.
    """
    found, kept = set(), set()
    for disk in sorted(disks, key=lambda disk: disk.uuid):
        if image_id := cached_image(disk.disk_id):
            if image_id not in image_ids or (idle and (disk.unfinished or (image_id, disk.sr) in kept)):
                found.add(disk.uuid)
            else:
                kept.add((image_id, disk.sr))
    return found


async def keep_sweeping(tools: Tools) -> None:
    await tools.jobs.repeat("image-cache", lambda: sweep(tools), SWEEP_S, pause_first=True)


async def sweep(tools: Tools) -> None:
    """Remove needless cached images once, in every pool that answers.

    A copy goes if it is needless both before and after the records are read.
    """
    for pool_id, link in list(tools.pools.links.items()):
        before = () if link.inventory is None or link.problem else link.inventory.disks
        if not any(cached_image(disk.disk_id) for disk in before):
            continue
        image_ids, idle = await tools.database.transact(_read)
        for uuid in sorted(needless(before, image_ids, idle=idle)):
            try:
                if uuid in needless((await tools.pools.poll(pool_id, fresh=True)).disks, image_ids, idle=idle):
                    await link.hypervisor.remove_disk(uuid)
            except HypervisorError as error:
                log.warning("a cached image could not be removed", disk=uuid, reason=str(error))


def _read(connection: Connection) -> tuple[set[str], bool]:
    images = store.all_of(connection, ImageRecord)
    return {each.id for image in images for each in (image, *data_images(image))}, not open_task_count(connection)
