"""The controller's calls about the ring: its configuration, and the upkeep and recovery of a disk's copies."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.drivers.replication import NO_MASTER_KEYS, MasterKeyIds, RingSettings
from scheduler.libvirt.calls.ring import (
    REWRITE_BYTES_MAX,
    RING_SR,
    ConfigureRing,
    EncryptRingDisk,
    GiveUpOrigin,
    ReadRingConfig,
    RecoverRingDisk,
    ReplaceCopy,
    RewriteLostSectors,
    RingConfig,
    ScrubRingDisk,
)
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.ring_stores import can_begin, earlier_hosts, wanted_stores, watched_hosts
from scheduler.libvirt.controller.wrapping import Wrapping, choose_wrapping, wrapping_problems
from scheduler.libvirt.wire import Call, pack, unpack

CALL_S_MAX: Final = 60.0
_NOTE: Final = "ring/settings"


class Ring:
    """The `RingVerbs` of one pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._configs: dict[str, RingConfig] = {}
        """By digest: those that hosts have."""

    async def settings(self) -> RingSettings:
        stored = await self._hosts.notes.read_one(_NOTE)
        return RingSettings() if stored is None else unpack(stored, RingSettings)

    async def store_settings(self, settings: RingSettings) -> None:
        await self._hosts.notes.write(_NOTE, pack(settings))

    async def configure(
        self,
        settings: RingSettings,
        closed: Collection[str] = (),
        *,
        checksums: bool = False,
        keys: MasterKeyIds = NO_MASTER_KEYS,
    ) -> list[str]:
        hosts, problems = self._hosts, list[str]()
        if not any(seen.report.ring_config for seen in hosts.view.hosts.values()) and not can_begin(hosts.view):
            return []
        for host, digest in self._digests().items():
            if digest and digest not in self._configs and (config := await hosts.call(host, ReadRingConfig())):
                self._configs[digest] = config
        digests = self._digests()
        self._configs = {digest: each for digest, each in self._configs.items() if digest in digests.values()}
        if set(digests.values()) - {"", *self._configs}:
            return []  # another controller has just changed one, and it may list a store that no other does
        told = {store for config in self._configs.values() for store in config.stores}
        members = {member.name for member in hosts.members()}
        has_checksums = any(config.checksums for config in self._configs.values())
        if has_checksums:
            closed = {*closed, *earlier_hosts(hosts.view, told)}
        stores = wanted_stores(hosts.view, told, members, closed)
        watched = watched_hosts(hosts.view, stores, members)
        earlier = earlier_hosts(hosts.view, (*stores, *watched))
        if has_checksums:
            problems += [f"host {name} cannot keep the checksums of disks; upgrade it" for name in earlier.values()]
        elif checksums:
            problems += [f"disks get no checksums until host {name} is upgraded" for name in earlier.values()]
            has_checksums = not earlier
        wanted = RingConfig(stores, settings.repair_bytes_per_s, settings.scrub_every_s, watched, has_checksums)
        if checksums or has_checksums:
            wanted = replace(wanted, encrypts=await self._encrypts(settings))
        if has_checksums:
            wrapping = self._wrapping(keys, members, earlier)
            problems += wrapping_problems(hosts.view, keys, wrapping, encrypts=wanted.encrypts)
            wanted = replace(wanted, master_id=wrapping.master_id, pauses_fetches=settings.pauses_fetches)
        return sorted([*problems, *await self._tell(wanted, digests, earlier)])

    async def _encrypts(self, settings: RingSettings) -> bool:
        """Decide whether new disks are encrypted. A database from before that was turned on learns it from the hosts."""
        if settings.encrypts is None and any(config.encrypts for config in self._configs.values()):
            if (stored := await self.settings()).encrypts is None:
                await self.store_settings(replace(stored, encrypts=True))
            return True
        return bool(settings.encrypts)

    def _wrapping(self, keys: MasterKeyIds, members: Collection[str], earlier: Collection[str]) -> Wrapping:
        """Choose the master key. Removed hosts, and those of an earlier release, hold nothing up."""
        view = self._hosts.view
        answering = {seen.report.host.name for seen in view.hosts.values() if not seen.problem}
        of_ring = []
        for host, seen in view.hosts.items():
            name = seen.report.host.name
            is_replaced = bool(seen.problem) and name in answering
            if seen.report.ring_address and name in members and host not in earlier and not is_replaced:
                of_ring.append(seen)
        told = {config.master_id for config in self._configs.values()} - {""}
        return choose_wrapping(keys, told, of_ring)

    async def _tell(self, wanted: RingConfig, digests: Mapping[str, str], earlier: Collection[str]) -> list[str]:
        """Send the configuration to the hosts that have another one. Returns a sentence for each that failed."""
        hosts, problems = self._hosts, list[str]()

        async def tell(host: str, config: RingConfig) -> None:
            try:
                await self._call(host, ConfigureRing(config))
            except HypervisorError as error:
                problems.append(f"host {hosts.agent(host).name} lacks the ring's configuration: {error}")

        @cache
        def variant(is_earlier: bool, kept_id: str) -> tuple[RingConfig, str]:
            """Return what such a host would store, and its digest. An earlier release drops the switches."""
            if is_earlier:
                config = replace(wanted, checksums=False, master_id="", encrypts=False, pauses_fetches=False)
            else:
                config = replace(wanted, master_id=wanted.master_id or kept_id)
            return config, config.digest

        async with trio.open_nursery() as nursery:
            for host, digest in digests.items():
                kept_id = self._configs[digest].master_id if digest else ""
                config, wanted_digest = variant(host in earlier, kept_id)
                if digest != wanted_digest:
                    nursery.start_soon(tell, host, config)
        return problems

    def _digests(self) -> dict[str, str]:
        """The digests by host, for those with a disk service that answer."""
        view = self._hosts.view
        live = ((host, seen.report) for host, seen in view.hosts.items() if view.is_live(host))
        return {host: report.ring_config for host, report in live if report.ring_address}

    async def replace_copy(self, disk_id: str, old: str, new: str) -> None:
        await self._call(self._host_of(disk_id), ReplaceCopy(disk_id, old, new))

    async def scrub(self, disk_id: str) -> None:
        await self._call(self._host_of(disk_id), ScrubRingDisk(disk_id))

    async def encrypt(self, disk_id: str, *, new_key: bool = False) -> None:
        await self._call(self._host_of(disk_id), EncryptRingDisk(disk_id, new_key))

    async def rewrite_lost(self, disk_id: str, offset: int, length: int, data: bytes | None) -> None:
        for start in range(0, length, REWRITE_BYTES_MAX):
            end = min(length, start + REWRITE_BYTES_MAX)
            part = None if data is None else data[start:end]
            await self._call(self._host_of(disk_id), RewriteLostSectors(disk_id, offset + start, end - start, part))

    async def give_up_origin(self, disk_id: str) -> None:
        await self._call(self._host_of(disk_id), GiveUpOrigin(disk_id))

    async def recover(self, disk_id: str, stores: Sequence[str]) -> None:
        await self._call(self._hosts.host_of_sr(stores[0]), RecoverRingDisk(disk_id, tuple(stores)))

    def _host_of(self, disk_id: str) -> str:
        """One with a current copy. It can work on the disk even while no host has a complete list. Raises NextSr."""
        view = self._hosts.view
        disk = view.disks.get(disk_id)
        current = disk.replication.current if disk and disk.replication else ()
        live = (host for copy in current for host in view.reach.get(copy.sr, ()) if view.is_live(host))
        return next((host for host in live if host not in view.keyless), "") or self._hosts.host_of_sr(RING_SR)

    async def _call(self, host: str, call: Call[None]) -> None:
        with trio.move_on_after(CALL_S_MAX):
            return await self._hosts.call(host, call)
        raise Unreachable(f"host {self._hosts.agent(host).name} has not answered in {CALL_S_MAX:.0f} s")
