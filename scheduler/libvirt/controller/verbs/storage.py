"""Adding, changing and removing storage, and passing its definitions from host to host."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import structlog
import trio

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Gone, HypervisorError, Refused, Unreachable, WrongState
from scheduler.drivers.storage import DriveChange, DriveProgress, StorageChange, StorageOutcome, StorageSpec
from scheduler.errors import RequestError
from scheduler.libvirt.calls.ring import RING_SR
from scheduler.libvirt.calls.storage import KeepDefinitions, PrepareDrive, ProbeStorage, ReadDefinitions
from scheduler.libvirt.controller import drives
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.ring_stores import named_stores
from scheduler.libvirt.definitions import Definition, in_use, lacking
from scheduler.libvirt.view import View
from scheduler.libvirt.wire import first_error
from scheduler.records.disk_ids import cached_image

SPREAD_EVERY_S: Final = 1.0
MOVING: Final = "they are moving away, and `ringstead volume ring show` says how far they are"

log = structlog.get_logger("scheduler.libvirt")


def _require_no_copies(view: View, sr: str) -> None:
    """Raise WrongState if `sr` is a directory with copies that the ring may need."""
    if sr not in view.srs or view.srs[sr].facts.shared or RING_SR not in view.srs:
        return
    name = view.srs[sr].facts.name
    if sr in named_stores(view):
        advice = f"`ringstead volume storage set {name} --tag ''` moves them away" if sr in view.stores else MOVING
        raise WrongState(f"storage {name} still has copies of disks on the ring; {advice}")
    if sr in view.stores and not view.lists_ring:
        raise WrongState(f"storage {name} may have copies, and no host can list the ring's disks now; try again later")


class Storages:
    """See `StorageVerbs`."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._changing = trio.Lock()
        self._problem = ""

    async def add(self, spec: StorageSpec) -> StorageOutcome:
        spec.check()
        async with self._changing:
            view = await self._hosts.refresh_all()
            for name in set(spec.hosts) - self._hosts.links.keys():
                raise RequestError(f"there is no host {short(name)!r}; `ringstead host list` names them")
            if any(sr.facts.name == spec.name for sr in view.srs.values()):
                raise WrongState(f"there is a storage {spec.name} already")
            definition = Definition(str(uuid.uuid4()), spec)
            first, *others = self._live_users(definition)
            definition = replace(definition, sr=await self._hosts.call(first, ProbeStorage(definition, is_first=True)))
            if definition.sr in view.srs:
                raise WrongState(f"that is storage {view.srs[definition.sr].facts.name}, which already exists")
            await self._probe(others, definition)
            return await self._publish([definition])

    async def change(self, sr: str, change: StorageChange) -> StorageOutcome:
        async with self._changing:
            await self._hosts.refresh_all()
            old = await self._with_secret(self._added(sr))
            given = {"tags": change.tags, "addresses": change.addresses, "user": change.user, "secret": change.secret}
            spec = replace(old.spec, **{name: value for name, value in given.items() if value is not None})  # type: ignore[arg-type]
            spec.check()
            definition = old.revised(spec, uuid.uuid4().hex)
            if change.repair:
                await self._hosts.call(self._live_users(definition)[0], ProbeStorage(definition, repair=True))
            if replace(spec, tags=old.spec.tags) != old.spec:
                await self._probe(self._live_users(definition), definition)
            return await self._publish([definition])

    async def remove(self, sr: str) -> StorageOutcome:
        async with self._changing:
            view = await self._hosts.refresh_all()
            name = self._added(sr).spec.name
            _require_no_copies(view, sr)
            ours = (disk for disk in view.copies if disk.sr == sr and disk.owner == view.owner)
            disks = [disk for disk in ours if not cached_image(disk.disk_id)]
            if disks:
                names = ", ".join(sorted(disk.name for disk in disks)[:3])
                if len(disks) > 3:
                    names += ", ..."
                raise WrongState(f"storage {name} still has disks ({names}); move or delete them first")
            return await self._publish([replace(each, removed=True) for each in view.definitions if each.sr == sr])

    async def replace_drive(self, sr: str, change: DriveChange) -> bool:
        async with self._changing:
            view = await self._hosts.refresh_all()
            host = drives.host_of_directory(view, sr)
            new = drives.successor(sr, change.path)
            spec = drives.successor_spec(view, sr, host, change) if change.path else None
            if spec is not None:
                spec.check()
            has_begun = new in in_use(view.definitions) if spec else drives.is_usable(view, sr)
            if change.only_checks or not has_begun:
                if not change.abandons_local_disks:
                    drives.require_no_local_disks(view, sr)
                drives.require_copies_elsewhere(view, sr)
            if not has_begun and (spec or not change.only_checks):
                needed_bytes = drives.copied_bytes(view, sr)
                call = PrepareDrive(new, change.path, needed_bytes, change.allows_folder, change.only_checks)
                await self._hosts.call(host, call)
            if change.only_checks:
                return False
            if spec is not None:
                await self._hand_over_tags(sr, new, spec)
            return not has_begun

    async def _hand_over_tags(self, old: str, new: str, spec: StorageSpec) -> None:
        """Add or tag the new directory, and then untag the old one. In that order the host never lacks a store."""
        added = in_use(self._hosts.view.definitions)
        if new not in added:
            await self._publish([Definition(str(uuid.uuid4()), spec, new)])
        elif added[new].spec != spec:
            await self._publish([added[new].revised(spec, uuid.uuid4().hex)])
        if old in added and added[old].spec.tags:
            await self._publish([added[old].revised(replace(added[old].spec, tags=()), uuid.uuid4().hex)])

    async def drive_progress(self, sr: str, path: str, obstacles: Mapping[str, str]) -> DriveProgress:
        found = drives.drive_progress(self._hosts.view, sr, path, obstacles)
        if not found.is_done:
            return found
        return drives.drive_progress(await self._hosts.refresh_all(), sr, path, obstacles)  # "done" is a promise

    async def run(self) -> None:
        """Bring hosts that joined or were away up to date, until cancelled."""
        while True:
            await trio.sleep(SPREAD_EVERY_S)
            async with self._changing:
                await self.spread()

    async def spread(self) -> None:
        """Give each host that answers the versions that it lacks. A version that only silent hosts have must wait."""
        view = self._hosts.view
        for host, seen in view.hosts.items():
            for definition in lacking(seen.report.definitions, view.definitions) if view.is_live(host) else ():
                try:
                    await self._hosts.call(host, KeepDefinitions((await self._with_secret(definition),)))
                except HypervisorError as error:
                    if str(error) != self._problem:
                        log.warning("a host lacks a storage", host=seen.report.host.name, reason=str(error))
                    self._problem = str(error)

    def _added(self, sr: str) -> Definition:
        view = self._hosts.view
        if (definition := in_use(view.definitions).get(sr)) is not None:
            return definition
        if sr == RING_SR:
            raise RequestError(
                "storage ring consists of the hosts' directories; `ringstead volume ring set` has its settings"
            )
        if sr in view.srs:
            raise RequestError(
                f"storage {view.srs[sr].facts.name} is a host's own, and is added and removed with that host"
            )
        raise Gone(f"the pool has no storage {sr}")

    async def _with_secret(self, definition: Definition) -> Definition:
        if definition.removed or not definition.spec.user:
            return definition
        view = self._hosts.view
        for host, seen in view.hosts.items():
            if view.is_live(host) and definition in seen.report.definitions:
                for kept in await self._hosts.call(host, ReadDefinitions()):
                    if kept.without_secret() == definition:
                        return kept
        raise Unreachable(f"no host that knows the login of storage {definition.spec.name} answers")

    def _live_users(self, definition: Definition) -> list[str]:
        view = self._hosts.view
        names = {seen.report.host.name: host for host, seen in view.hosts.items() if view.is_live(host)}
        if not (found := [host for name, host in sorted(names.items()) if definition.is_for(name)]):
            raise Unreachable(f"no host of storage {definition.spec.name} answers; see `ringstead host list`")
        return found

    async def _probe(self, hosts: Sequence[str], definition: Definition) -> None:
        async def probe(host: str) -> None:
            if await self._hosts.call(host, ProbeStorage(definition)) != definition.sr:
                name = self._hosts.agent(host).name
                raise Refused(f"host {name} finds other storage there than {definition.spec.name}")

        with first_error():
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    nursery.start_soon(probe, host)

    async def _publish(self, definitions: Sequence[Definition]) -> StorageOutcome:
        """One host that keeps them is enough: `spread` does the rest."""
        view, kept, errors = self._hosts.view, set(), []

        async def give(host: str) -> None:
            try:
                await self._hosts.call(host, KeepDefinitions(tuple(definitions)))
                kept.add(self._hosts.agent(host).name)
            except HypervisorError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for host in filter(view.is_live, view.hosts):
                nursery.start_soon(give, host)
        if not kept:
            raise errors[0] if errors else Unreachable("no host answers; see `ringstead host list`")
        spec = definitions[0].spec
        users = set(spec.hosts or self._hosts.links)
        return StorageOutcome(definitions[0].sr, spec.name, tuple(sorted(users & kept)), tuple(sorted(users - kept)))
