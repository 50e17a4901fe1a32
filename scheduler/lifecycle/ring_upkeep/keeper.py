"""The loop that configures the ring and starts replacements. `replacements` decides; every controller may run this.

What it cannot do is left in the pool's link, where `status`, `volume ring show` and drains find it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import structlog
import trio

from scheduler.drivers.differences import Selection
from scheduler.drivers.hypervisor import HypervisorError, PoolInventory
from scheduler.drivers.replication import NO_MASTER_KEYS, RING_SR, CopyState, RingVerbs, ring_verbs
from scheduler.lifecycle.ring_upkeep.replacements import (
    Absences,
    Group,
    Stalls,
    Step,
    absences_after_poll,
    groups_to_judge,
    is_unsettled,
    leaving_stores,
    plan_replacements,
    stalls_after_poll,
)
from scheduler.lifecycle.ring_upkeep.settings import ring_settings
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.types import HostRecord
from scheduler.tasks.periodic import describe
from scheduler.tasks.tools import Tools

RETRY_S: Final = 60.0
"""After a replacement was refused. Meanwhile other disks get their turn."""
AVOID_S: Final = 3600.0
"""How long a disk avoids a store in which its incoming copy has failed."""

log = structlog.get_logger("scheduler.ring")


async def keep_ring(tools: Tools, link: PoolLink, every_s: float) -> None:
    """Configure a pool's ring and replace copies every `every_s`, for as long as the pool has this link.

    It returns at once for a pool that cannot have the ring.
    """
    verbs = ring_verbs(link.hypervisor)
    if verbs is None:
        return
    keeper = _Keeper(tools, link, verbs)

    async def run_once() -> None:
        """Do one round, leave its problems in the link, and log the new ones."""
        try:
            problems = await keeper.run_once()
        except Exception as error:
            link.ring_problems = (f"the controller cannot look after the ring: {describe(error)}",)
            raise
        for problem in sorted(set(problems) - set(link.ring_problems)):
            log.warning("the ring's upkeep has failed", reason=problem)
        link.ring_problems = tuple(problems)

    await tools.jobs.repeat(
        "ring-disks", run_once, every_s, is_wanted=lambda: tools.pools.links.get(link.record.id) is link
    )


def choose_store(
    tools: Tools, group: Group, kept: Collection[str], avoided: Collection[str], taken: Mapping[str, int]
) -> str:
    """Choose the store for a new copy of a disk; see `Choose` for the arguments. Blocks. Raises NoValidSr.

    A copy stays on its host if that has another store.
    """
    srs = tools.chooser.srs()
    hosts: set[str] = set()
    for sr in srs:
        if sr.sr_id in group.replication.stores:
            hosts.update(sr.host_ids)
    beside = {sr.sr_id for sr in srs if sr.is_store and sr.host_ids & hosts}
    return tools.chooser.place_copy(
        group.size_bytes, kept, excluded=avoided, host_id=group.host_id or None, beside=beside, taken=taken
    )


class _Keeper:
    """One pool's rounds, and what they remember: how long copies have been away or stalled, and what has failed."""

    def __init__(self, tools: Tools, link: PoolLink, verbs: RingVerbs) -> None:
        self._tools = tools
        self._link = link
        self._verbs = verbs
        self._unsettled = Selection(is_unsettled)
        self._absences: Absences = {}
        self._stalls: Stalls = {}
        self._polled_s = trio.current_time()
        self._refused: dict[str, tuple[float, str]] = {}
        """By group: until when it waits, and why."""
        self._given_up: dict[tuple[str, str], float] = {}
        """By group and store: until when."""

    async def run_once(self) -> list[str]:
        """Send the ring's configuration to the hosts, and begin the replacements that are due. Return what has failed."""
        tools = self._tools
        link = self._link
        if link.inventory is None or link.problem or not link.inventory.hosts:
            return []
        if not tools.has_format_4() and not any(sr.uuid == RING_SR for sr in link.inventory.srs):
            return []
        has_format_5 = tools.has_format_5()  # before any wait, or a new ring could begin without encryption
        keys = await tools.master_keys() if tools.master_keys and has_format_5 else NO_MASTER_KEYS
        settings = await ring_settings(tools.database, self._verbs)
        hosts = await tools.database.transact(lambda c: store.all_of(c, HostRecord, pool_id=link.record.id))
        closed = {host.id for host in hosts if host.maintenance or not host.enabled}
        problems = await self._verbs.configure(settings, closed, checksums=has_format_5, keys=keys)
        await self._replace(link.inventory, hosts, settings.replace_after_s)
        return [*problems, *self._refusals().values()]

    async def _replace(self, inventory: PoolInventory, hosts: Collection[HostRecord], after_s: float) -> None:
        """Begin to replace the copies that have been away for `after_s`, or whose store is being emptied.

        What stands in the way is left in the link. A host in node maintenance is expected back, and keeps its copies.
        """
        expected_back = {host.id for host in hosts if host.in_node_maintenance}
        kept = {sr.uuid for sr in inventory.srs if not sr.shared and sr.hosts & expected_back}
        emptied_hosts = {host.id for host in hosts if host.maintenance}
        leaving = leaving_stores(inventory, emptied_hosts) - kept
        now_s = trio.current_time()
        groups = groups_to_judge(inventory, self._unsettled.of(inventory.disks), leaving)
        self._count_time(groups, kept, now_s)
        if not groups:
            self._link.ring_obstacles = self._refusals()
            self._link.ring_unplaced = frozenset()
            return
        ready = [group for group in groups if group.id not in self._refused]
        plan = await self._tools.database.block(
            lambda: plan_replacements(ready, self._absences, self._stalls, leaving, after_s, self._choose)
        )
        for step in plan.steps:
            await self._begin(step)
        self._link.ring_obstacles = plan.obstacles | self._refusals()
        self._link.ring_unplaced = frozenset(plan.unplaced)
        if plan.steps:
            await self._tools.pools.poll(self._link.record.id)

    def _count_time(self, groups: Collection[Group], kept: Collection[str], now_s: float) -> None:
        """Add the time since the last round to absences and stalls, and forget the waits that have ended.

        No absence counts for a member in one of the `kept` stores.
        """
        elapsed_s = now_s - self._polled_s
        self._polled_s = now_s
        self._stalls = stalls_after_poll(self._stalls, groups, elapsed_s)
        absences = absences_after_poll(self._absences, groups, elapsed_s)
        excused: set[tuple[str, str]] = set()
        for group in groups:
            excused.update((group.id, copy.sr) for copy in group.replication.copies if copy.sr in kept)
        self._absences = {key: absent_s for key, absent_s in absences.items() if key not in excused}
        self._refused = {key: (until_s, reason) for key, (until_s, reason) in self._refused.items() if until_s > now_s}
        self._given_up = {key: until_s for key, until_s in self._given_up.items() if until_s > now_s}

    def _refusals(self) -> dict[str, str]:
        """Return by group why its replacement was refused of late."""
        return {key: reason for key, (_, reason) in self._refused.items()}

    def _choose(self, group: Group, kept: Collection[str], avoided: Collection[str], taken: Mapping[str, int]) -> str:
        """Choose a store as `choose_store` does, but none in which this disk's incoming copy has failed of late."""
        excluded = {*avoided, *(sr for key, sr in self._given_up if key == group.id)}
        return choose_store(self._tools, group, kept, excluded, taken)

    async def _begin(self, step: Step) -> None:
        """Ask the hosts to begin a replacement, or to call one off. After a refusal the disk waits for RETRY_S."""
        group = step.group
        incoming = group.replication.incoming
        try:
            await self._verbs.replace_copy(group.disk_id, step.old, step.new)
        except HypervisorError as error:
            reason = f"a copy of disk {group.name} cannot be replaced: {error}"
            self._refused[group.id] = trio.current_time() + RETRY_S, reason
            return
        if incoming is not None and incoming.state is CopyState.FAILED:
            self._given_up[group.id, incoming.sr] = trio.current_time() + AVOID_S
        what = "a copy stays after all" if step.old == step.new else "a copy is being replaced"
        log.info(what, disk=group.name, old=step.old, new=step.new)
