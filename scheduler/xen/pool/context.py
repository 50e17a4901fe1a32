"""What the verbs of one pool share: its session, tasks, cache, and the look-ups by Ringstead's ids.

The cache is one in which only what is proven to be this cluster's has its tags (`ownership`). So every look-up here, and
every verb, passes by clones, copies and restored backups.

`find_*` answer None for what is not there; the others raise, so that a verb reads as a list of what it needs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, Unreachable, WrongState
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.api.session import PoolSession
from scheduler.xen.api.tasks import EVENT_S_MAX, Tasks
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.facts import attached_hosts, is_arriving, refs, text, uuid_of
from scheduler.xen.pool.follower import Follower
from scheduler.xen.pool.ownership import Owned, owned
from scheduler.xen.pool.tags import Record

Result = TypeVar("Result")
QUIET_S_MAX = 120.0
"""How long to wait for an operation that is under way on an object before its outcome is judged."""
QUIET_POLL_S = 0.5


class Context:
    def __init__(self, session: PoolSession, follower: Follower, cluster: str) -> None:
        self.session = session
        self.follower = follower
        self.cluster = cluster
        self.tasks = Tasks(session, follower.wait_for_task, follower.ended_task)
        self.call = session.call
        self.task = self.tasks.run

    @property
    def name(self) -> str:
        """The pool's name, for messages."""
        return self.session.settings.name

    async def now(self) -> Owned:
        """What the pool holds at this moment. Raises Unreachable, Refused."""
        return self.see(await self.follower.now())

    async def recent(self) -> Owned:
        """The pool as events have shown it so far. Only for a verb that has called `now`, and needs nothing later."""
        return self.see(self.follower.cache) if self.follower.is_current else await self.now()

    async def showing(self, class_name: str, ref: str, changed: Callable[[Record], bool]) -> Owned:
        """The pool after a change that the caller has just made. The change's own event saves the call that `now` takes.

        `changed` must have been false at the caller's last `now`.
        """
        if await self.follower.record_once(class_name, ref, changed, EVENT_S_MAX) is None:
            return await self.now()
        return await self.recent()

    async def uuid(self, class_name: str, ref: str) -> str:
        """The UUID of an object that the caller has made. The pool is asked only if no event has shown the object yet."""
        return uuid_of(self.follower.cache, class_name, ref) or str(await self.call(f"{class_name}.get_uuid", ref))

    def see(self, cache: PoolCache) -> Owned:
        """A cache of the pool with tags only where they are true."""
        return owned(cache, self.cluster)

    def vms_of(self, cache: PoolCache, server_id: str) -> list[tuple[str, Record]]:
        """All VMs of a server, unfinished ones too, the latest build first. More than one only after a crash."""
        found = [
            (ref, vm)
            for ref, vm in cache.where("VM", tags.server_of, self.cluster, server_id)
            if not tags.is_snapshot(vm) and not is_arriving(cache, vm)
        ]
        found.sort(
            key=lambda item: (not tags.is_unfinished(item[1], self.cluster), tags.build_of(item[1], self.cluster))
        )
        return found[::-1]

    def assert_no_rivals(self, cache: Owned, server_id: str) -> None:
        """Raise WrongState if a server has a copy that could be taken for its VM. Call it before that VM goes away."""
        if rivals := cache.rivals.get(server_id):
            raise WrongState(
                f"pool {self.name}: VMs {' and '.join(rivals)} may each be what a build of server {server_id} has made;"
                " nothing is removed until the copy has another name than 'ringstead ... builds ...'"
            )

    def vm(self, cache: PoolCache, server_id: str) -> tuple[str, Record]:
        """A server's whole VM. Raises Gone."""
        for ref, vm in self.vms_of(cache, server_id):
            if not tags.is_unfinished(vm, self.cluster):
                return ref, vm
        copies = [
            f"{text(vm, 'uuid')} ({text(vm, 'name_label')})"
            for ref, vm in cache.table("VM").items()
            if isinstance(cache, Owned) and ref in cache.claims and cache.claims[ref].server_id == server_id
        ]
        hint = f"; its tags are on {', '.join(copies)}: `ringstead server adopt` says which is meant" if copies else ""
        raise Gone(f"pool {self.name}: server {server_id} is not here{hint}")

    def snapshots_of(self, cache: PoolCache, server_id: str) -> list[tuple[str, Record]]:
        """The snapshots of a server, all of them, those that others made of it included."""
        return [
            (ref, vm)
            for ref, vm in cache.table("VM").items()
            if tags.is_snapshot(vm) and tags.server_of(vm, self.cluster) == server_id
        ]

    def find_disk(self, cache: PoolCache, disk_id: str) -> tuple[str, Record] | None:
        """A disk, whole or not; a whole one first, and one that is in a VM before its copy that is being made by a
        move."""
        found = cache.where("VDI", tags.disk_of, self.cluster, disk_id)
        found.sort(key=lambda item: (tags.is_unfinished(item[1], self.cluster), not refs(item[1], "VBDs")))
        return found[0] if found else None

    def disk(self, cache: PoolCache, disk_id: str) -> tuple[str, Record]:
        """A whole disk. Raises Gone."""
        found = self.find_disk(cache, disk_id)
        if found is None or tags.is_unfinished(found[1], self.cluster):
            raise Gone(f"pool {self.name}: disk {disk_id} is not here")
        return found

    def by_uuid(self, cache: PoolCache, class_name: str, uuid: str) -> tuple[str, Record]:
        """A host or SR by its uuid. Raises Gone."""
        for ref, record in cache.table(class_name).items():
            if text(record, "uuid") == uuid:
                return ref, record
        raise Gone(f"pool {self.name}: {class_name} {uuid} is not here")

    def network(self, cache: PoolCache, uuid: str) -> str:
        """A network's reference. Raises Refused: networks are settings, so somebody has to correct them."""
        try:
            return self.by_uuid(cache, "network", uuid)[0]
        except Gone as error:
            raise Refused(str(error)) from None

    def sr_at(self, cache: PoolCache, sr_uuid: str, host_ref: str) -> str:
        """An SR that a host reaches. Raises Gone, NextSr."""
        ref, sr = self.by_uuid(cache, "SR", sr_uuid)
        reached = attached_hosts(cache, sr)
        if host_ref and host_ref not in reached:
            host = uuid_of(cache, "host", host_ref)
            raise NextSr(f"pool {self.name}: host {host} does not reach SR {text(sr, 'name_label')} ({sr_uuid})")
        if not reached:
            raise NextSr(f"pool {self.name}: no host has SR {text(sr, 'name_label')} ({sr_uuid}) plugged")
        return ref

    async def settle(
        self,
        class_name: str,
        ref: str,
        act: Callable[[], Awaitable[Result]],
        done: Callable[[Record], bool],
    ) -> None:
        """Act on an object until it is `done`, looking before repeating when no answer came.

        Raises what `act` raises; NoAnswer if after two attempts nobody knows.
        """
        problem: Unreachable | None = None
        for _ in range(2):
            try:
                await act()
            except NoAnswer as error:
                problem = error
            else:
                return
            if done(await self.quiet(class_name, ref)):
                return
        assert problem is not None
        raise problem

    async def quiet(self, class_name: str, ref: str) -> Record:
        """Return an object's record once nothing is going on with it, or after QUIET_S_MAX. Raises Gone, Unreachable."""
        async for _ in polls(QUIET_S_MAX, QUIET_POLL_S):
            failure = None
            try:
                record: Record = await self.call(f"{class_name}.get_record", ref)
            except Unreachable as error:
                failure = error
            else:
                if not record.get("current_operations"):
                    break
        if failure is not None:
            raise failure
        return record

    async def put_tags(self, class_name: str, ref: str, wanted: dict[str, str], *, drop: tuple[str, ...] = ()) -> None:
        """Write tags into an `other_config`, leaving what other tools keep there. Writes nothing that is there
        already."""
        now = await self.call(f"{class_name}.get_other_config", ref)
        config = {str(key): str(value) for key, value in now.items()} if isinstance(now, dict) else {}
        for key in (*drop, *wanted):
            if key in config and config[key] != wanted.get(key):
                await self._remove_tag(class_name, ref, key)
                del config[key]
        for key, value in wanted.items():
            if key not in config:
                await self._add_tag(class_name, ref, key, value)

    async def drop_tag(self, class_name: str, ref: str, key: str) -> None:
        """Remove a tag that is expected to be there, without looking first."""
        await self._remove_tag(class_name, ref, key)

    async def sign(self, class_name: str, ref: str, marks: dict[str, str] | None = None) -> None:
        """Write the tags with the object's own UUID: from now on they are true of it, and of no copy."""
        uuid = str(await self.call(f"{class_name}.get_uuid", ref))
        await self.put_tags(class_name, ref, {**(marks or {}), tags.UUID: uuid})

    async def sign_new(self, class_name: str, ref: str) -> None:
        """Sign, like `sign`, an object that was just created with all its other tags."""
        await self._add_tag(class_name, ref, tags.UUID, await self.uuid(class_name, ref))

    async def sign_moved(self, cache: Owned, *only: str) -> bool:
        """Sign the disks of VMs of ours that have got another UUID since, and the VBDs that do not say which disk they
        hold; `only` names some disks. Whether there was any."""
        todo = [("VDI", ref, marks) for ref, marks in cache.unsigned.items() if not only or ref in only]
        if not only:
            todo += [("VBD", ref, marks) for ref, marks in cache.unlabelled.items()]
        for class_name, ref, marks in todo:
            try:
                await self.put_tags(class_name, ref, marks)
            except Gone:
                continue
        return bool(todo)

    async def _add_tag(self, class_name: str, ref: str, key: str, value: str) -> None:
        """Add a tag, and replace one with that key.

        Adding what is there is an error: another look at the pool may write the same tag at this moment.
        """
        try:
            await self.call(f"{class_name}.add_to_other_config", ref, key, value)
        except HypervisorError as error:
            if not isinstance(error, NoAnswer) and error.code != "MAP_DUPLICATE_KEY":
                raise
            await self._remove_tag(class_name, ref, key)
            try:
                await self.call(f"{class_name}.add_to_other_config", ref, key, value)
            except HypervisorError as again:
                if again.code != "MAP_DUPLICATE_KEY":
                    raise

    async def _remove_tag(self, class_name: str, ref: str, key: str) -> None:
        """Remove a tag. Removing what is not there is no error in XenAPI, so this can be said twice."""
        try:
            await self.call(f"{class_name}.remove_from_other_config", ref, key)
        except NoAnswer:
            await self.call(f"{class_name}.remove_from_other_config", ref, key)
