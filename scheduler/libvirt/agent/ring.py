"""The agent's link to its host's disk service: the ring's configuration, news of its disks, and the calls to pass on.

The controller sends the configuration once. The agent stores it, and adds the paths of this host's directories. It tells the
service again whenever they change, and after any sign that the service has restarted.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.ring import RingStorage, renew_connection
from scheduler.libvirt.calls.ring import (
    CONTROL_SOCKET,
    FOLDER,
    RING_SR,
    Configure,
    ConfigureRing,
    EncryptRingDisk,
    GiveUpOrigin,
    ListSilentHosts,
    ReadRingConfig,
    RecoverRingDisk,
    ReplaceCopy,
    RewriteLostSectors,
    RingConfig,
    RingDisks,
    RingMark,
    ScrubRingDisk,
)
from scheduler.libvirt.model import Disk, Slot, Vm
from scheduler.libvirt.wire import UNIX, Agent, Call

WAIT_S: Final = 20.0
RETRY_S: Final = 0.5
"""Also the least time between two changes of the report that the ring causes: a repair's progress changes all the time."""
_LOCK: Final = "the ring's configuration"


def ring_of(host: Host) -> RingStorage | None:
    """Return the host's ring storage, or None until the ring is configured."""
    return storage if isinstance(storage := host.storages.get(RING_SR), RingStorage) else None


def ring_slots(vm: Vm) -> list[Slot]:
    """The VM's disks and CD that lie on the ring."""
    return [slot for slot in vm.media if slot.sr == RING_SR]


async def renew_connections(host: Host, vm: Vm) -> list[Disk]:
    """Renew QEMU's connections to the VM's disks on the ring, and return those disks.

    Call it before QEMU saves or migrates a guest, which one failed request would end. Raises NextSr if they do not
    answer.

    Raises NextSr if they do not answer.
    """
    disks = [await host.disk(slot.sr, slot.disk_id) for slot in ring_slots(vm)]
    for disk in disks:
        if (running := await host.running(disk)) is not None:
            await renew_connection(running)
    return disks


async def service_address(host: Host) -> str:
    """See `Report.ring_address`. Where services are run by hand, the disk service may never have been started."""
    has_run = await trio.Path(host.settings.folder / FOLDER).is_dir()
    return host.settings.ring_address if has_run and not (await host.machine()).is_xen else ""


def _file(host: Host) -> Path:
    return host.settings.folder / "ring.json"


def _open(host: Host, config: RingConfig) -> RingStorage:
    if (ring := ring_of(host)) is None:
        address = f"{UNIX}{host.settings.folder.absolute() / FOLDER / CONTROL_SOCKET}"
        ring = host.storages[RING_SR] = RingStorage(Agent(host.name, address, host.access), host.libvirt, config)
    ring.config = config
    return ring


async def open_ring(host: Host) -> None:
    """Read the stored configuration. Raises Unreadable, OSError."""
    if (config := read_record(_file(host), RingConfig)) is not None:
        _open(host, config)


def _wanted(host: Host, ring: RingStorage) -> Configure:
    found = (host.storages.get(store.sr) for store in ring.config.stores if store.host == host.uuid)
    folders = tuple((each.uuid, str(each.folder.path)) for each in found if isinstance(each, Directory))
    return Configure(host.uuid, ring.config, folders)


async def _tell(host: Host, ring: RingStorage) -> Configure:
    """Send the wanted configuration to the disk service, and return it.

    A lock ensures that an older configuration never arrives after a newer one.
    """
    async with host.locks[_LOCK]:
        await ring.call(told := _wanted(host, ring))
    return told


@asynccontextmanager
async def without_store(host: Host, sr: str) -> AsyncIterator[None]:
    """Take a directory from the disk service, which reads it anew afterwards. Raises HypervisorError if that is down."""
    if (ring := ring_of(host)) is None:
        yield
        return
    async with host.locks[_LOCK]:
        wanted = _wanted(host, ring)
        try:
            await ring.call(replace(wanted, folders=tuple(each for each in wanted.folders if each[0] != sr)))
            yield
        finally:
            with suppress(HypervisorError):  # `follow_ring` tells a service that has failed
                await ring.call(_wanted(host, ring))


async def configure_ring(host: Host, call: ConfigureRing, channel: Channel) -> None:
    """See `ConfigureRing`. A service that is down learns it when it is back."""
    if not await service_address(host):
        raise Refused(f"host {host.name} has no disk service")
    async with host.locks[_LOCK]:
        config = call.config
        if (ring := ring_of(host)) is not None and ring.config.checksums:
            # Another controller may have just turned them on, and named the first master key.
            config = replace(config, checksums=True, master_id=config.master_id or ring.config.master_id)
        await trio.to_thread.run_sync(write_record, _file(host), config)
        ring = _open(host, config)
    with suppress(HypervisorError):
        await _tell(host, ring)


async def read_ring_config(host: Host, call: ReadRingConfig, channel: Channel) -> RingConfig | None:
    return None if (ring := ring_of(host)) is None else ring.config


async def follow_ring(host: Host) -> None:
    """Keep the service configured, and change the host's report with the ring's disks. Runs until cancelled."""
    while (ring := ring_of(host)) is None:
        await host.next_change.wait()
    told: Configure | None = None
    listed = RingDisks((), "")

    async def until_outdated(scope: trio.CancelScope) -> None:
        while _wanted(host, ring) == told:
            await host.next_change.wait()
        scope.cancel()

    while True:
        before = listed
        try:
            if listed.problem or told != _wanted(host, ring):
                told = await _tell(host, ring)
        except HypervisorError as error:
            told, listed = None, RingDisks((), "", str(error))
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(until_outdated, nursery.cancel_scope)
                listed = await _await_news(ring, listed.generation)
                nursery.cancel_scope.cancel()
        _announce(host, before, listed)
        await trio.sleep(RETRY_S)


async def _await_news(ring: RingStorage, generation: str) -> RingDisks:
    """Return the next generation of the list of disks."""
    try:
        return await ring.list_disks(generation, WAIT_S)
    except HypervisorError as error:
        return RingDisks((), "", str(error))


def _announce(host: Host, before: RingDisks, now: RingDisks) -> None:
    """Wake the callers whom a new list concerns. Most follow only this host's share."""
    has_new_standing = (before.problem, before.is_usable) != (now.problem, now.is_usable)
    if has_new_standing or (before.generation != now.generation and host.reporter.changes_share(now.disks)):
        host.changed()
    elif before.generation != now.generation:
        host.list_changed()


async def pass_on(host: Host, call: Call[Any], channel: Channel) -> Any:
    """Pass a call on to the disk service."""
    if (ring := ring_of(host)) is None:
        raise Refused(f"host {host.name} keeps no disks on the ring")
    return await ring.call(call)


HANDLERS: Final[Handlers] = {
    ConfigureRing: configure_ring,
    ReadRingConfig: read_ring_config,
    ListSilentHosts: pass_on,
    ReplaceCopy: pass_on,
    RingMark: pass_on,
    ScrubRingDisk: pass_on,
    EncryptRingDisk: pass_on,
    RewriteLostSectors: pass_on,
    GiveUpOrigin: pass_on,
    RecoverRingDisk: pass_on,
}
