"""What a host does for the ring unasked: it repairs, scrubs, merges, fetches, wraps keys anew, and removes old copies.

Problem: a set without a writer needs this work too. Any host may do it, but hosts that all tried would contest the set.

Idea: each host picks the responsible one from its catalog: the holder if that answers, or else the first host with a
current copy. Attempts that don't help come ever more seldom.

Invariants:
- It opens a writer only for a set that has a majority and no writer, as far as the catalog shows.
- A copy is removed only if `may_remove` allows it, or if a failed creation has left it without data for long.
- A tombstone is checked again by fresh listings before it is removed.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
import trio

from ringstead_common.waiting import backoff_s
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.master_keys import KeyMissing
from scheduler.libvirt.ring_disks.catalog import Catalog, Group
from scheduler.libvirt.ring_disks.keys import needs_wrapping
from scheduler.libvirt.ring_disks.layout import Layout
from scheduler.libvirt.ring_disks.merges import merge
from scheduler.libvirt.ring_disks.node import ELECTION_S_MAX, Node, OpenSet
from scheduler.libvirt.ring_disks.quorum import may_remove
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.store import LocalStore
from scheduler.libvirt.ring_disks.write_list import ENTRIES_MAX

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
_KEYS_AGAIN_S: Final = 30.0

log = structlog.get_logger("scheduler.disks")


async def maintain_store(node: Node, store: LocalStore) -> None:
    """Check a store and clean its idle regions periodically, for as long as the host has it. Then retire it.

    Each store has a task of its own, since its disk may hang.
    """
    count = 0
    async with node.store_locks[store.sr]:  # until an earlier object for the same directory has let go
        while node.stores.get(store.sr) is store:
            await node.machine.blocking(store.check)
            count += 1
            if count % CLEAN_EVERY == 0:
                await node.machine.blocking(store.clean_regions)
            with trio.move_on_after(CHECK_EVERY_S):
                await node.changed.until(lambda: node.stores.get(store.sr) is not store)
        await node.machine.blocking(store.retire)


class Upkeep:
    """The background loop of one host, which goes through all sets of the catalog."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._retries: dict[str, tuple[float, int]] = {}
        """By set: when to try again, and how many attempts have not helped."""
        self._keys_again_s: dict[str, float] = {}
        """By set: when to look again for a master key that was missing."""
        self._removing: set[tuple[str, str]] = set()
        self._orphaned_since_s: dict[tuple[str, str], float] = {}
        """By store and set: since when a copy has been without a disk and without a writer."""

    async def run(self) -> None:
        """In rounds, look after open writers, open those that are needed, and remove old copies. Runs until cancelled."""
        node = self._node
        while True:
            await trio.sleep(EVERY_S[0])
            generation = node.catalog_generation
            catalog = node.catalog
            for opened in list(node.opened.values()):
                if opened.writer.group not in node.moving:
                    self._maintain_writer(opened, catalog.groups.get(opened.writer.group))
            for group in catalog.groups.values():
                if group.id not in node.opened and group.id not in node.moving and group.id not in node.lent:
                    self._open_if_needed(group)
            self._retries = {group: again for group, again in self._retries.items() if group in catalog.groups}
            self._keys_again_s = {group: at_s for group, at_s in self._keys_again_s.items() if group in node.opened}
            self._remove_old_copies(catalog)
            with trio.move_on_after(EVERY_S[1]):
                await node.changed.until(partial(self._has_news, generation))

    def _has_news(self, generation: int) -> bool:
        """Tell whether another round is needed: the catalog has changed since that generation, or a writer is unused."""
        node = self._node
        return node.catalog_generation != generation or any(not each.user_count for each in node.opened.values())

    def _may_scrub(self, group: Group) -> bool:
        """Tell whether a set is due for a scrub, and no writer of this host is scrubbing."""
        node = self._node
        is_due = not group.record.is_deleted and group.is_due(node.config.scrub_every_s, node.machine.now_s())
        return is_due and not any(each.writer.scrubber.is_scrubbing for each in node.opened.values())

    def _may_modernize(self, group: Group) -> bool:
        """Tell whether to open a set now in order to give it checksums, or to wrap its keys anew.

        Idle disks take turns, so that a host does not open all of them after an upgrade or a rotation.
        """
        node = self._node
        lacks_checksums = node.config.checksums and group.can_get_checksums
        has_old_keys = needs_wrapping(group.record.layout, node.config.master_id) and node.home(group) == node.host
        if not (lacks_checksums or has_old_keys):
            return False
        unused = [each for each in node.opened.values() if not each.user_count]
        return len(unused) < _CONVERTING_MAX

    def _must_fetch(self, record: Record) -> bool:
        """Tell whether a set has a lazy layer that is to be filled in the background."""
        return record.layout.lazy is not None and not self._node.config.pauses_fetches

    def _open_if_needed(self, group: Group) -> None:
        """Start a writer for a set that has none and needs one."""
        if not group.has_quorum or group.writer:
            return
        node = self._node
        is_empty = not group.record.layout.entries and not group.record.is_deleted
        has_work = (group.has_leftovers or self._must_fetch(group.record)) and node.home(group) == node.host
        if not (group.needs_election or is_empty or has_work or self._may_modernize(group)):
            self._retries.pop(group.id, None)
            if not self._may_scrub(group):
                return
        if self._responsible_host(group) != node.host:
            return
        now_s = trio.current_time()
        due_s, attempt_count = self._retries.get(group.id, (now_s, 0))
        if now_s >= due_s:
            attempt_count += 1
            self._retries[group.id] = now_s + backoff_s(attempt_count, *_AGAIN_S), attempt_count
            opened = node.open(group.id, group.record)
            if is_empty:
                self._start_job(opened, partial(opened.writer.change, _deleted_if_empty))
            self._maintain_writer(opened, group)

    def _responsible_host(self, group: Group) -> str:
        """Return the host that is to look after a set: its holder if that answers, or the first with a current copy."""
        node = self._node
        holder = group.record.layout.holder
        is_answering_peer = holder in node.peers and node.peers[holder].listing is not None
        if holder == node.host or is_answering_peer:
            return holder
        hosts = {store.sr: store.host for store in node.config.stores}
        with_current_copy = [
            hosts[store] for store in group.record.stores if store in hosts and group.is_current(store)
        ]
        return min(with_current_copy, default=node.host)

    def _maintain_writer(self, opened: OpenSet, group: Group | None) -> None:
        """Look after one open writer: start the work that is due. Once it is unused, release and close it."""
        node = self._node
        writer = opened.writer
        now_s = trio.current_time()
        if group is not None:
            statuses = [group.answers.get(store) for store in writer.current]
            if any(status is None or status.writer != node.host for status in statuses):
                writer.ping()  # a copy may be gone, or obey another host
            if self._may_scrub(group):
                writer.scrubber.scrub()
        writer.follow_settings()
        if opened.is_busy:
            return
        layout = writer.record.layout
        has_write_lock = opened.volume is not None and not opened.volume.is_over
        if opened.volume is not None:
            opened.volume.restore_lost_maps()
        has_leftovers = bool(layout.merges() or (layout.spare and not has_write_lock))
        is_making_progress = writer.is_working and (writer.is_serving or writer.is_equalizing)
        may_change = writer.is_serving and layout.holder in ("", node.host)
        may_use_keys = self._may_use_keys(writer.group)
        has_long_lists = opened.volume is not None and opened.volume.written.addition_count >= ENTRIES_MAX
        if may_change and has_write_lock and has_long_lists:
            self._start_job(opened, partial(self._store_tracking, opened))
        elif may_change and may_use_keys and needs_wrapping(layout, node.config.master_id):
            self._start_job(opened, partial(self._wrap_keys, opened))
        elif may_change and has_leftovers and (may_use_keys or not _needs_keys(opened)):
            self._start_job(opened, partial(self._merge, opened))
        elif may_change and may_use_keys and self._must_fetch(writer.record):
            opened.used_s = now_s
            if opened.volume is None or not has_write_lock or opened.volume.lacks_keys:
                self._start_job(opened, partial(self._begin_fetching, opened))
        elif opened.user_count or now_s < opened.used_s + LINGER_S:
            return
        elif has_write_lock:
            self._start_job(opened, partial(node.release, opened))
        elif writer.waits_for_member or is_making_progress:
            opened.used_s = now_s
        elif writer.is_serving or now_s > opened.used_s + ELECTION_S_MAX:
            node.close(opened)

    async def _merge(self, opened: OpenSet) -> None:
        """Take a set's write lock, which drops a spare layer that was left over, and do its next merges."""
        node = self._node

        def report(done: float) -> None:
            """List the progress of a conversion, in whole percents."""
            converted = math.floor(done * 100) / 100
            if converted != opened.converted:
                opened.converted = converted
                node.listing_changed()

        try:
            async with node.using(opened):
                volume = await node.claim(opened)
                await merge(volume, node.pace.turn, report)
                while volume.layout.downward_merges() and not volume.is_over and not volume.lacks_keys:
                    await merge(volume, node.pace.turn, report)
        finally:
            opened.converted = None
            node.listing_changed()

    async def _begin_fetching(self, opened: OpenSet) -> None:
        """Take a set's write lock and unwrap its keys. The volume then fills its lazy layer by itself."""
        async with self._node.using(opened):
            volume = await self._node.claim(opened)
            await volume.unlock()

    async def _store_tracking(self, opened: OpenSet) -> None:
        """Store a set's changed blocks in its record, so that the copies begin new lists of their writes."""
        async with self._node.using(opened):
            volume = await self._node.claim(opened)
            await volume.change(lambda layout: layout)

    def _may_use_keys(self, group: str) -> bool:
        """Tell whether to try work that needs a set's keys. A host that lacks them must do its other work, or let go."""
        return trio.current_time() >= self._keys_again_s.get(group, 0.0)

    async def _wrap_keys(self, opened: OpenSet) -> None:
        """Wrap a set's keys by the master key that is in force. The data stays as it is."""
        node = self._node
        wrapped = await node.machine.keys.wrapped_anew(opened.writer.record.layout, node.config.master_id)

        def with_wrapped(layout: Layout) -> Layout:
            return replace(layout, keys=tuple(wrapped.get(each, each) for each in layout.keys))

        async with node.using(opened):
            volume = await node.claim(opened)
            await volume.change(with_wrapped)

    def _start_job(self, opened: OpenSet, work: Callable[[], Awaitable[object]]) -> None:
        """Run `work` in the background. The set counts as busy meanwhile, and for some seconds after a failure."""

        async def run() -> None:
            try:
                await work()
            except HypervisorError as error:
                if isinstance(error, KeyMissing):
                    self._keys_again_s[opened.writer.group] = trio.current_time() + _KEYS_AGAIN_S
                log.info("work on a disk has to wait", group=opened.writer.group, reason=str(error))
                await trio.sleep(_AGAIN_S[0])
            finally:
                opened.is_busy = False

        opened.is_busy = True
        self._node.nursery.start_soon(run)

    def _remove_old_copies(self, catalog: Catalog) -> None:
        """Begin to delete this host's copies that no set needs, and those that a failed creation has left for long."""
        node = self._node
        now_s = trio.current_time()
        before = self._orphaned_since_s
        self._orphaned_since_s = {}
        for copy in node.listing.copies:
            key = copy.store, copy.group
            group = catalog.groups.get(copy.group)
            if group is not None and group.is_uniform:
                continue
            if _is_orphan(copy, group):
                self._orphaned_since_s[key] = before.get(key, now_s)
            is_old = group is not None and may_remove(copy, group.answers)
            is_abandoned = now_s > self._orphaned_since_s.get(key, now_s) + 2 * ELECTION_S_MAX
            if key not in self._removing and (is_old or is_abandoned):
                self._removing.add(key)
                node.nursery.start_soon(self._remove, copy)

    async def _remove(self, copy: Status) -> None:
        """Delete a local copy, unless it has changed since this status. A tombstone is first checked by fresh listings."""
        try:
            if copy.record is not None and copy.record.is_deleted:
                # A listing that is a moment old may lack a new copy, which only a tombstone can end.
                catalog = await self._node.refresh()
                group = catalog.groups.get(copy.group)
                if group is None or not may_remove(copy, group.answers):
                    return
            with suppress(OSError, KeyError):
                await self._node.machine.blocking(partial(self._node.stores[copy.store].remove, copy))
        finally:
            self._removing.discard((copy.store, copy.group))


def _needs_keys(opened: OpenSet) -> bool:
    """Tell whether a set's next merge converts data, and its volume has not unwrapped the keys for that."""
    layout = opened.writer.record.layout
    converts = any(layout.key_number(upper) != layout.key_number(lower) for upper, lower in layout.merges()[:1])
    return converts and (opened.volume is None or opened.volume.lacks_keys)


def _deleted_if_empty(record: Record) -> Record:
    """Return the record's tombstone if the set has no disk, and otherwise the record."""
    return record if record.layout.entries else record.deleted()


def _is_orphan(copy: Status, group: Group | None) -> bool:
    """Tell whether a creation has left a copy before there was a disk.

    It has no data, so removing it can only cost a vote.
    """
    has_disk = group is not None and bool(group.record.version)
    return not copy.writer and not copy.stamp_sum and not copy.problem and not has_disk
