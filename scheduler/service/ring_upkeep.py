"""The operator's side of disks on the ring: its settings, its replacements, scrubs and recovery."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import ClassVar, Final

from scheduler import references
from scheduler.drivers.hypervisor import PoolInventory, WrongState
from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN, RING_SR, RingSettings, RingVerbs, ring_verbs
from scheduler.errors import RequestError
from scheduler.lifecycle.pools import PoolLink
from scheduler.lifecycle.ring_upkeep.keeper import choose_store
from scheduler.lifecycle.ring_upkeep.recovery import DiskRecovery, plan_recovery
from scheduler.lifecycle.ring_upkeep.replacements import Group, groups_of
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.service.service import Context, InProject, Request

REPAIR_BYTES_PER_S: Final = range(1 << 20, (1 << 40) + 1)
SCRUB_EVERY_S_MIN: Final = 3600.0
REPLACE_AFTER_S_MIN: Final = 10.0
WAIT_S_MAX: Final = 366 * 86400.0


@dataclass(frozen=True, slots=True)
class Replacement:
    """A copy that moves between the storages of these names, or else the `obstacle` that keeps it from moving."""

    disk: str
    old: str = ""
    new: str = ""
    progress: float = 0.0
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class RingUpkeep:
    """`problems` are the errors of the controller's last round."""

    settings: RingSettings
    stores: tuple[str, ...]
    replacements: tuple[Replacement, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True)
class ShowRingUpkeep(Request[RingUpkeep]):
    """The ring's settings and stores, and the copies that are being replaced or should be."""

    action: ClassVar[str] = "storage.upkeep-show"

    async def perform(self, context: Context) -> RingUpkeep:
        link, verbs = _ring_pool(context)
        inventory = context.controller.tools.pools.seen(link.record.id)
        names, found = {sr.uuid: sr.name for sr in inventory.srs}, []
        for group in sorted(groups_of(inventory), key=lambda group: group.name):
            if (incoming := group.replication.incoming) is not None:
                old, new = (names.get(sr, sr) for sr in (group.replication.outgoing, incoming.sr))
                found.append(Replacement(group.name, old, new, incoming.progress or 0.0))
            if obstacle := link.ring_obstacles.get(group.id):
                found.append(Replacement(group.name, obstacle=obstacle))
        stores = tuple(sr.name for sr in inventory.srs if sr.is_store and RING_SR in names)
        return RingUpkeep(await verbs.settings(), stores, tuple(found), link.ring_problems)


@dataclass(frozen=True)
class SetRingUpkeep(Request[RingUpkeep]):
    """See `RingSettings`. None leaves a setting as it is. Hosts learn of a change within seconds."""

    action: ClassVar[str] = "storage.upkeep-set"
    repair_bytes_per_s: int | None = None
    scrub_every_s: float | None = None
    replace_after_s: float | None = None
    failover_after_s: float | None = None

    async def perform(self, context: Context) -> RingUpkeep:
        if self.repair_bytes_per_s and self.repair_bytes_per_s not in REPAIR_BYTES_PER_S:
            raise RequestError("the rate of repair is 1 MiB to 1 TiB a second, or unlimited")
        if self.scrub_every_s and not SCRUB_EVERY_S_MIN <= self.scrub_every_s <= WAIT_S_MAX:
            raise RequestError("the interval of scrubs is an hour to a year, or never")
        if self.replace_after_s and not REPLACE_AFTER_S_MIN <= self.replace_after_s <= WAIT_S_MAX:
            raise RequestError(f"a copy is replaced after {REPLACE_AFTER_S_MIN:g} seconds to a year, or never")
        if self.failover_after_s and not FAILOVER_AFTER_S_MIN <= self.failover_after_s <= WAIT_S_MAX:
            raise RequestError(f"servers fail over after {FAILOVER_AFTER_S_MIN:g} seconds to a year, or never")
        _, verbs = _ring_pool(context)
        given = {name: value for name, value in vars(self).items() if value is not None}
        await verbs.store_settings(replace(await verbs.settings(), **given))
        return await ShowRingUpkeep().perform(context)


@dataclass(frozen=True)
class ScrubRingDisks(InProject[tuple[str, ...]]):
    """Begin a scrub of a volume, or of a server's disks on the ring. The answer has their names."""

    action: ClassVar[str] = "storage.scrub"
    is_server: bool = False

    async def perform(self, context: Context) -> tuple[str, ...]:
        context.require_operator("scrub a disk")
        verbs, _, groups = await _disks(context, self.name, self.project, is_server=self.is_server)
        for group in groups:
            if len(group.replication.current) < len(group.replication.copies):
                raise WrongState(f"disk {group.name} lacks a current copy; scrub it after its repair")
        for group in groups:
            await verbs.scrub(group.disk_id)
        return tuple(group.name for group in groups)


@dataclass(frozen=True)
class RecoverRingDisks(InProject[tuple[DiskRecovery, ...]]):
    """Go on from the last copy of a volume, or of each of a server's disks that has lost two.

    Without `accepted` the answer is only the plan. Otherwise that is the plan that the operator has seen.
    """

    action: ClassVar[str] = "storage.recover"
    is_server: bool = False
    accepted: tuple[DiskRecovery, ...] = ()

    async def perform(self, context: Context) -> tuple[DiskRecovery, ...]:
        context.require_operator("recover a disk")
        tools = context.controller.tools
        verbs, inventory, groups = await _disks(context, self.name, self.project, is_server=self.is_server)
        plans = await tools.database.block(lambda: plan_recovery(inventory, groups, partial(choose_store, tools)))
        if not plans:
            raise WrongState(f"{self.name} has a majority of its copies; the ring repairs it without any loss")
        if self.accepted and _survivors(self.accepted) != _survivors(tuple(plans)):
            raise WrongState(f"the copies of {self.name} have changed meanwhile; nothing was done, try again")
        for plan in plans if self.accepted else ():
            await verbs.recover(plan.disk_id, plan.stores)
        return tuple(plans)


def _survivors(plans: tuple[DiskRecovery, ...]) -> dict[str, tuple[str, ...]]:
    return {plan.disk_id: plan.stores[:1] for plan in plans}


def _ring_pool(context: Context) -> tuple[PoolLink, RingVerbs]:
    for link in context.controller.tools.pools.links.values():
        if (verbs := ring_verbs(link.hypervisor)) is not None:
            return link, verbs
    raise RequestError("disks on the ring need libvirt hosts, and this cluster has none")


async def _disks(
    context: Context, name: str, project: str, *, is_server: bool
) -> tuple[RingVerbs, PoolInventory, list[Group]]:
    """Those of a server or a volume, as they are now."""
    link, verbs = _ring_pool(context)
    if is_server:
        owner_id = (await context.controller.read(lambda c: references.owned(c, ServerRecord, name, project))).id
    else:
        owner_id = (await context.controller.read(lambda c: references.owned(c, VolumeRecord, name, project))).id
    inventory = await context.controller.tools.pools.look(link.record.id, fresh=True)
    ids = {owner_id, *(each.disk_id for vm in inventory.vms if vm.server_id == owner_id for each in vm.disks)}
    wanted = {disk.replication.group for disk in inventory.disks if disk.replication and disk.disk_id in ids}
    if not wanted:
        raise RequestError(
            f"server {name} has no disk on the ring" if is_server else f"volume {name} is not on the ring"
        )
    return verbs, inventory, [group for group in groups_of(inventory) if group.id in wanted]
