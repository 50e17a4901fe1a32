"""Gives each volume's disk the IOPS and bandwidth limits of its type.

Problem: a type's limits change while its volumes are in use, hosts are away at that moment, and controllers crash halfway
through the volumes.

Idea: the database says what is wanted and the pool reports what each disk has. A loop corrects the difference, so there
is no progress to lose. Tasks also set the limits themselves before a guest gets a disk, so that no guest runs unlimited
until the next round.

Invariant: a volume with limits is never created in, moved to, or attached in a pool that cannot enforce them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import structlog
import trio
from sqlalchemy import Connection, select

from scheduler.drivers.capabilities import limit_verbs
from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.drivers.traits import NO_LIMITS, DiskLimits
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.tables import VOLUMES
from scheduler.records.types import VolumeRecord
from scheduler.records.volume.volume_limits import TypeLimitsRecord
from scheduler.tasks import tasks
from scheduler.tasks.tools import Tools

log = structlog.get_logger("scheduler.limits")

SET_TIMEOUT_S: Final = 10.0


def limits_by_type(connection: Connection) -> dict[str, DiskLimits]:
    """The limits by type id; types without limits are left out."""
    rows = store.all_of(connection, TypeLimitsRecord)
    return {row.id: DiskLimits(row.iops, row.bytes_per_s) for row in rows if row.is_limited}


async def apply_limits(tools: Tools, pool_id: str, volume_ids: Iterable[str]) -> None:
    """Give these volumes' disks the limits of their type. Other ids are skipped. Raises HypervisorError."""
    ids = list(volume_ids)
    if not ids:
        return
    limits, volumes = await tools.database.transact(
        lambda c: (limits_by_type(c), [store.find(c, VolumeRecord, key) for key in ids])
    )
    hypervisor = tools.pools.hypervisor(pool_id)
    verbs = limit_verbs(hypervisor)
    for volume in filter(None, volumes):
        wanted = limits.get(volume.type_id, NO_LIMITS)
        if verbs is not None:
            await verbs.set(volume.id, wanted)  # also none: a copy may have inherited some
        elif wanted != NO_LIMITS:
            raise Refused(
                f"pool {hypervisor.name} cannot enforce the IOPS and bandwidth limits of volume {volume.name}"
            )


async def keep_limits(tools: Tools, every_s: float) -> None:
    reported: dict[str, str] = {}

    async def run_once() -> None:
        nonlocal reported
        problems: dict[str, str] = {}
        for link in list(tools.pools.links.values()):
            problems |= await correct_limits(tools, link)
        for volume_id, problem in problems.items() - reported.items():
            log.warning("a volume does not have its type's limits yet", volume=volume_id, reason=problem)
        reported = problems

    await tools.jobs.repeat("volume-limits", run_once, every_s, pause_first=True)


async def correct_limits(tools: Tools, link: PoolLink) -> dict[str, str]:
    """One round in one pool, for the volumes that no task works on. Returns the errors by volume id."""
    verbs = limit_verbs(link.hypervisor)
    if verbs is None or link.inventory is None or link.problem:
        return {}
    disks = link.inventory.disks
    present = {disk.disk_id: disk.limits for disk in link.limited_disks.of(disks)}

    def read(connection: Connection) -> dict[str, DiskLimits]:
        limits = limits_by_type(connection)
        if not limits and not present:
            return {}
        columns, busy = VOLUMES.c, tasks.open_subjects(connection)
        rows = connection.execute(select(columns.id, columns.type_id).where(columns.pool_id == link.record.id))
        wanted = ((key, limits.get(type_id, NO_LIMITS)) for key, type_id in rows if key not in busy)
        return {key: each for key, each in wanted if present.get(key, NO_LIMITS) != each}

    differing = await tools.database.transact(read)
    existing = {disk.disk_id for disk in disks} if differing else set()
    problems = {}
    for volume_id, wanted in differing.items():
        if volume_id in existing:
            try:
                with trio.fail_after(SET_TIMEOUT_S):
                    await verbs.set(volume_id, wanted)
            except (HypervisorError, trio.TooSlowError) as error:
                problems[volume_id] = str(error) or f"no answer within {SET_TIMEOUT_S:g} s"
    return problems
