"""What a host does for the ring unasked: it repairs, scrubs, merges, closes idle writers and removes old copies.

Any host may do this for a set that has no writer. To avoid contests, the holder does, or else the first current member.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.ring_disks.catalog import Catalog, Group
from scheduler.libvirt.ring_disks.node import ELECTION_S_MAX, Node, OpenSet
from scheduler.libvirt.ring_disks.quorum import may_remove
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.store import LocalStore

EVERY_S: Final = 1.0, 10.0
"""Between two rounds: at least, and at most."""
LINGER_S: Final = 3.0
"""How long an unused writer stays, since calls come in series."""
CHECK_EVERY_S: Final = 10.0
CLEAN_EVERY: Final = 3
"""In checks. A region's stamp is stored after it has been idle for one to two such periods."""
_AGAIN_S: Final = 5.0, 300.0
"""Between two attempts at the same set. It doubles while they don't help."""
_CONVERTING_MAX: Final = 4

log = structlog.get_logger("scheduler.disks")


async def maintain_store(node: Node, store: LocalStore) -> None:
    """Maintain a store for as long as the host has it. Each store has a task of its own, since its disk may hang."""
    count = 0
    async with node.store_locks[store.sr]:  # until an earlier object for the same directory has let go
        while node.stores.get(store.sr) is store:
            await node.machine.blocking(store.check)
            if (count := count + 1) % CLEAN_EVERY == 0:
                await node.machine.blocking(store.clean_regions)
            with trio.move_on_after(CHECK_EVERY_S):
                await node.changed.until(lambda: node.stores.get(store.sr) is not store)
        await node.machine.blocking(store.retire)


class Upkeep:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._retries: dict[str, tuple[float, float]] = {}
        """By set: when to try again, and the wait that led there."""
        self._removing: set[tuple[str, str]] = set()
        self._orphaned_since_s: dict[tuple[str, str], float] = {}
        """By store and set: since when a copy has been without a disk and without a writer."""

    async def run(self) -> None:
        node = self._node
        while True:
            await trio.sleep(EVERY_S[0])
            generation, catalog = node.catalog_generation, node.catalog
            for opened in list(node.opened.values()):
                self._maintain_writer(opened, catalog.groups.get(opened.writer.group))
            for group in catalog.groups.values():
                if group.id not in node.opened:
                    self._open_if_needed(group)
            self._retries = {group: again for group, again in self._retries.items() if group in catalog.groups}
            self._remove_old_copies(catalog)
            with trio.move_on_after(EVERY_S[1]):
                await node.changed.until(partial(self._has_news, generation))

    def _has_news(self, generation: int) -> bool:
        node = self._node
        return node.catalog_generation != generation or any(not each.user_count for each in node.opened.values())

    def _may_scrub(self, group: Group) -> bool:
        node = self._node
        is_due = not group.record.is_deleted and group.is_due(node.config.scrub_every_s, node.machine.now_s())
        return is_due and not any(each.writer.scrubber.is_scrubbing for each in node.opened.values())

    def _may_add_checksums(self, group: Group) -> bool:
        """Idle disks take turns, so that a host does not open all of them after an upgrade."""
        node = self._node
        is_wanted = node.config.checksums and group.can_get_checksums
        return is_wanted and sum(not each.user_count for each in node.opened.values()) < _CONVERTING_MAX

    def _open_if_needed(self, group: Group) -> None:
        """Start a writer for a set that has none and needs one."""
        if not group.has_quorum or group.writer:
            return
        node = self._node
        is_empty = not group.record.layout.entries and not group.record.is_deleted
        has_leftovers = group.has_leftovers and node.home(group) == node.host
        if not (group.needs_election or is_empty or has_leftovers or self._may_add_checksums(group)):
            self._retries.pop(group.id, None)
            if not self._may_scrub(group):
                return
        if self._responsible_host(group) != node.host:
            return
        now_s = trio.current_time()
        due_s, waited_s = self._retries.get(group.id, (now_s, _AGAIN_S[0] / 2))
        if now_s >= due_s:
            wait_s = min(2 * waited_s, _AGAIN_S[1])
            self._retries[group.id] = now_s + wait_s, wait_s
            opened = node.open(group.id, group.record)
            if is_empty:
                self._start_job(opened, partial(opened.writer.change, _deleted_if_empty))
            self._maintain_writer(opened, group)

    def _responsible_host(self, group: Group) -> str:
        node, holder = self._node, group.record.layout.holder
        if holder == node.host or (holder in node.peers and node.peers[holder].listing is not None):
            return holder
        hosts = {store.sr: store.host for store in node.config.stores}
        return min(
            (hosts[store] for store in group.record.stores if store in hosts and group.is_current(store)),
            default=node.host,
        )

    def _maintain_writer(self, opened: OpenSet, group: Group | None) -> None:
        node, writer, now_s = self._node, opened.writer, trio.current_time()
        if group is not None and any(
            group.answers.get(each, Status("", "")).writer != node.host for each in writer.current
        ):
            writer.ping()
        if group is not None and self._may_scrub(group):
            writer.scrubber.scrub()
        writer.follow_settings()
        if opened.is_busy:
            return
        layout, has_write_lock = writer.record.layout, opened.volume is not None and not opened.volume.is_over
        if opened.volume is not None:
            opened.volume.restore_lost_maps()
        has_leftovers = bool(layout.merges() or (layout.spare and not has_write_lock))
        if has_leftovers and writer.is_serving and layout.holder in ("", node.host):
            self._start_job(opened, partial(self._merge, opened))
        elif opened.user_count or now_s < opened.used_s + LINGER_S:
            return
        elif has_write_lock:
            self._start_job(opened, partial(node.release, opened))
        elif writer.waits_for_member or (writer.is_working and (writer.is_serving or writer.is_equalizing)):
            opened.used_s = now_s
        elif writer.is_serving or now_s > opened.used_s + ELECTION_S_MAX:
            node.close(opened)

    async def _merge(self, opened: OpenSet) -> None:
        async with self._node.using(opened):
            await (await self._node.claim(opened)).merge(self._node.pace.turn)
        self._node.listing_changed()

    def _start_job(self, opened: OpenSet, work: Callable[[], Awaitable[object]]) -> None:
        async def run() -> None:
            try:
                await work()
            except HypervisorError as error:
                log.info("work on a disk has to wait", group=opened.writer.group, reason=str(error))
                await trio.sleep(_AGAIN_S[0])
            finally:
                opened.is_busy = False

        opened.is_busy = True
        self._node.nursery.start_soon(run)

    def _remove_old_copies(self, catalog: Catalog) -> None:
        node, now_s, before = self._node, trio.current_time(), self._orphaned_since_s
        self._orphaned_since_s = {}
        for copy in node.listing.copies:
            key, group = (copy.store, copy.group), catalog.groups.get(copy.group)
            if group is not None and group.is_uniform:
                continue
            if _is_orphan(copy, group):
                self._orphaned_since_s[key] = before.get(key, now_s)
            is_old = group is not None and may_remove(copy, group.answers)
            if key not in self._removing and (
                is_old or now_s > self._orphaned_since_s.get(key, now_s) + 2 * ELECTION_S_MAX
            ):
                self._removing.add(key)
                node.nursery.start_soon(self._remove, copy)

    async def _remove(self, copy: Status) -> None:
        try:
            if copy.record is not None and copy.record.is_deleted:
                # A listing that is a moment old may lack a new copy, which only a tombstone can end.
                group = (await self._node.refresh()).groups.get(copy.group)
                if group is None or not may_remove(copy, group.answers):
                    return
            with suppress(OSError, KeyError):
                await self._node.machine.blocking(partial(self._node.stores[copy.store].remove, copy))
        finally:
            self._removing.discard((copy.store, copy.group))


def _deleted_if_empty(record: Record) -> Record:
    return record if record.layout.entries else record.deleted()


def _is_orphan(copy: Status, group: Group | None) -> bool:
    """Whether a creation has left it before there was a disk. It has no data, so removing it can only cost a vote."""
    has_disk = group is not None and bool(group.record.version)
    return not copy.writer and not copy.stamp_sum and not copy.problem and not has_disk
