"""Actions that rebuild, rescue and rename a server, eject its ISO, and fit its config drive to a restored disk.

Problem: an image may fail to upload, and a server whose disk was deleted first is lost.

Idea: the new disk is made beside the root disk while the server still runs. Until that has succeeded a failure only removes
it. After that a rebuild goes forward, however often it is interrupted.

What the new system is told waits in a pending record (`scheduler.first_boot.servers`): user data stays out of the task, and
a failed rebuild changes no keys.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, replace
from typing import Any, Final

import trio
from sqlalchemy import Connection

from scheduler.drivers.changes import ChangeVerbs, change_verbs
from scheduler.drivers.hypervisor import (
    DiskFacts,
    Gone,
    Hardware,
    Hypervisor,
    HypervisorError,
    NextHost,
    NextSr,
    PowerAction,
    Refused,
    VmFacts,
    WrongState,
)
from scheduler.first_boot import servers as first_boot
from scheduler.first_boot.guest import Guest
from scheduler.lifecycle.actions.drive import present_guest
from scheduler.lifecycle.actions.server_power import start_again
from scheduler.lifecycle.actions.servers import read_server
from scheduler.lifecycle.backups.description import saved_first_boot, vm_of
from scheduler.lifecycle.backups.restores import read_manifest
from scheduler.lifecycle.servers import flavor_disks, from_image
from scheduler.lifecycle.servers.hardware_choice import combined, firmware_for, host_for_image
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.disk_ids import Companion
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import ImageRecord, ServerRecord, ServerState, TaskData, VolumeRecord
from scheduler.tasks.machine import DONE, FAILED, Event, step, until_done
from scheduler.tasks.task_data.backups import RestoreData
from scheduler.tasks.task_data.common import StartData
from scheduler.tasks.task_data.servers import ImageData, RebuildData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Change, Job, Outcome

SHUTDOWN_S_MAX: Final = 60.0
"""A guest that needs a rescue or a rebuild may not react; then its power is cut."""


@dataclass(frozen=True, slots=True)
class Subject:
    """The server that a job is about, and the way to its pool."""

    job: Job
    server: ServerRecord
    hypervisor: Hypervisor

    @classmethod
    async def of(cls, job: Job) -> Subject:
        server, _, _ = await read_server(job)
        return cls(job, server, job.tools.pools.hypervisor(server.pool_id))

    @property
    def verbs(self) -> ChangeVerbs:
        return change_verbs(self.hypervisor)

    def disk(self, companion: Companion) -> str:
        return companion.of(self.server.disk_id)

    def change(self, **fields: Any) -> Change:
        return lambda connection: store.change(connection, ServerRecord, self.server.id, **fields)

    async def root(self) -> DiskFacts:
        """Return the server's root disk. Its other own disks lie beside it."""
        for disk in (await self.job.tools.pools.poll(self.server.pool_id, fresh=True)).disks:
            if disk.disk_id == self.server.disk_id:
                return disk
        raise Gone(f"server {self.server.name} has no root disk; `ringstead reconcile` says why")

    async def vm(self) -> VmFacts:
        return vm_of(self.server, await self.job.tools.pools.poll(self.server.pool_id, fresh=True))

    async def hardware_changes(self, hardware: VirtualHardware, chosen: VirtualHardware) -> list[Change]:
        """Record the hardware that its VM has been given. Another bus renames its volumes."""
        options = replace(self.server.options, hardware=hardware, chosen_hardware=chosen)
        disks = (await self.vm()).disks if hardware.bus != self.server.options.hardware.bus else ()
        devices = {each.disk_id: each.device for each in disks}

        def rename(connection: Connection) -> None:
            for volume in store.all_of(connection, VolumeRecord, server_id=self.server.id):
                if volume.id in devices:
                    store.change(connection, VolumeRecord, volume.id, device=devices[volume.id])

        return [self.change(options=options), rename]

    async def has_drive(self) -> bool:
        """Whether a config drive is in its VM."""
        return any(each.disk_id == self.disk(Companion.CONFIG_DRIVE) for each in (await self.vm()).disks)

    async def guest(self, *, pending: bool = False) -> Guest | None:
        """Return what the server's config drive would say, with the devices that it has now."""
        return await present_guest(self.job, self.server, await self.vm(), pending=pending)

    async def write_drive(self, guest: Guest | None) -> None:
        if guest is None:
            await self.remove(Companion.CONFIG_DRIVE)
        else:
            root = await self.root()
            spec = first_boot.drive_spec(self.server, guest, root.sr)
            await self.verbs.write_disk(self.server.id, replace(spec, copies=root.copies))

    async def remove(self, *companions: Companion) -> None:
        for companion in companions:
            await self.verbs.remove_disk(self.server.id, self.disk(companion))


async def rename_server(job: Job) -> Outcome:
    subject = await Subject.of(job)
    await subject.hypervisor.set_name(subject.server.id, subject.server.name)
    return Outcome()


async def eject_iso(job: Job) -> Outcome:
    subject = await Subject.of(job)
    await subject.remove(Companion.ISO)
    return Outcome(changes=[subject.change(iso="")])


async def halt_server(job: Job) -> Outcome:
    """Stop the server: cleanly if the guest obeys in time, or else by cutting its power."""
    subject = await Subject.of(job)
    with trio.move_on_after(SHUTDOWN_S_MAX), contextlib.suppress(HypervisorError):
        await subject.hypervisor.power(subject.server.id, PowerAction.SHUT_DOWN)
    await subject.hypervisor.power(subject.server.id, PowerAction.CUT)
    return Outcome(changes=[subject.change(state=ServerState.STOPPED)])


async def start_if_it_ran(job: Job) -> Outcome:
    """Start the server if it ran before a change. This also follows the change's rollback."""
    return await start_again(job) if job.data(StartData).start else Outcome()


async def discard_prepared(job: Job) -> Outcome:
    """Remove what was made for a rebuild or rescue that does not take place."""
    subject = await Subject.of(job)
    await subject.remove(Companion.NEXT_ROOT, Companion.RESCUE, Companion.ISO)
    return Outcome(changes=[lambda connection: first_boot.forget_pending(connection, subject.server.id)])


# ------------------------------------------------------------------------------------------------------------ rebuilding


def _rebuilt_hardware(subject: Subject, image: ImageRecord) -> Hardware:
    """What its owner chose stays. The rest follows the new image."""
    server, named = subject.server, subject.job.data(RebuildData).firmware
    host = host_for_image(subject.job.tools, server.host_id)
    wishes = VirtualHardware.named(image.properties)
    if server.options.hardware.has_tpm:  # `tpm=False` deletes the TPM's keys, which only the owner may ask for
        wishes, host = replace(wishes, tpm=wishes.tpm or None), replace(host, offers_tpm=True)
    virtual = combined(server.options.chosen_hardware, wishes, named, host)
    hardware = from_image.hardware(firmware_for(virtual, named, installs=image.is_iso), image)
    return replace(hardware, virtual=virtual) if host.machine_types else hardware


async def prepare_root(job: Job) -> Outcome:
    """Make the next root disk, and the CD if the image is an ISO."""
    subject, image = await Subject.of(job), await from_image.read_image(job, job.data(ImageData).image)
    server, old = subject.server, await subject.root()
    await subject.verbs.check_hardware(_rebuilt_hardware(subject, image), server.id)
    root = replace(from_image.root_disk(job.tools.images, server, image, old.sr), copies=old.copies)
    await subject.verbs.make_disk(server.id, replace(root, disk_id=subject.disk(Companion.NEXT_ROOT)), job.progress)
    if cd := from_image.cd(job.tools.images, server, image, old.sr):
        await subject.verbs.make_disk(server.id, replace(cd, copies=old.copies), job.progress)
    return Outcome()


async def swap_root(job: Job) -> Outcome:
    """Put the next root disk in the old one's place."""
    subject, image = await Subject.of(job), await from_image.read_image(job, job.data(ImageData).image)
    server = subject.server
    await subject.verbs.replace_disk(server.id, server.disk_id, subject.disk(Companion.NEXT_ROOT))
    await subject.verbs.boot_from(server.id, server.disk_id)
    return Outcome(changes=[subject.change(image_id=image.id, template="", iso=image.name if image.is_iso else "")])


async def configure_rebuilt(job: Job) -> Outcome:
    """Set up the firmware, CD, config drive and empty flavor's disks for the new system."""
    subject, image = await Subject.of(job), await from_image.read_image(job, job.data(ImageData).image)
    server, hardware = subject.server, _rebuilt_hardware(subject, image)
    await subject.verbs.set_hardware(server.id, hardware)
    outcome, has_drive = Outcome(), job.data(RebuildData).drive or await subject.guest() is not None
    try:
        await flavor_disks.provide(job, server, erase=server.flavor_disks)
        if image.is_iso:
            await subject.verbs.boot_from(server.id, server.disk_id, cd=subject.disk(Companion.ISO))
        await subject.write_drive(await subject.guest(pending=True) if has_drive else None)
    except (NextHost, NextSr, Refused, WrongState) as error:
        with contextlib.suppress(NextHost, NextSr, Refused, WrongState):
            await subject.remove(Companion.CONFIG_DRIVE)  # or the new system would get the old keys
        outcome = Outcome(Event.IMPOSSIBLE, f"only its root disk was replaced: {error}; rebuild it again")
    settle = first_boot.commit_pending if has_drive else first_boot.forget_pending
    changes = await subject.hardware_changes(
        hardware.virtual or server.options.hardware, server.options.chosen_hardware
    )
    return replace(
        outcome, changes=[*changes, subject.change(firmware=hardware.firmware), lambda c: settle(c, server.id)]
    )


async def configure_restored(job: Job) -> Outcome:
    """The config drive for a root disk from a backup. User data has run on that disk already, and might format volumes.

    With the NICs of the backup, the server is that instance again. With other NICs cloud-init has to see another
    instance, or it would not configure them; then the drive has no user data.
    """
    if not job.data(RestoreData).fields:  # the root disk has stayed
        return Outcome()
    subject, manifest, transact = await Subject.of(job), await read_manifest(job), job.tools.database.transact
    saved = saved_first_boot(manifest, subject.server.id)
    if saved is None and not await subject.has_drive():
        return Outcome()
    same_nics = {nic["mac"] for nic in manifest.server["cards"]} == {mac for mac, _ in (await subject.vm()).cards}

    def record(connection: Connection) -> None:
        job.fenced(connection)
        present = first_boot.first_boot_of(connection, subject.server)
        first_boot.put_first_boot(connection, saved if saved and same_nics else present)

    await transact(record)
    guest = await subject.guest()
    assert guest is not None
    is_same = saved is not None and saved.instance_id == guest.instance_id
    await subject.write_drive(guest if is_same else replace(guest, user_data=b""))
    return Outcome()


# -------------------------------------------------------------------------------------------------------------- rescuing


async def prepare_rescue(job: Job) -> Outcome:
    """Make the disk or CD that it boots from."""
    subject, image = await Subject.of(job), await from_image.read_image(job, job.data(ImageData).image)
    server, root, images = subject.server, await subject.root(), job.tools.images
    disk = from_image.disk_from(images, image, subject.disk(Companion.RESCUE), f"{server.name} rescue", root.sr)
    disk = replace(from_image.cd(images, server, image, root.sr) or disk, copies=root.copies)
    await subject.verbs.make_disk(server.id, disk, job.progress)
    if not await subject.has_drive():
        return Outcome()
    # The record tells `leave_rescue` that the server had a drive of its own.
    return Outcome(changes=[lambda c: first_boot.put_first_boot(c, first_boot.first_boot_of(c, server))])


async def enter_rescue(job: Job) -> Outcome:
    """Make the server boot the rescue system from now on."""
    subject, image = await Subject.of(job), await from_image.read_image(job, job.data(ImageData).image)
    server = subject.server
    if image.is_iso:
        await subject.verbs.boot_from(server.id, server.disk_id, cd=subject.disk(Companion.ISO), cd_first=True)
    else:
        await subject.verbs.boot_from(server.id, subject.disk(Companion.RESCUE), rescue=True)
    await subject.write_drive(await subject.guest(pending=True))
    return Outcome(changes=[subject.change(rescue_image=image.name, iso=image.name if image.is_iso else "")])


async def leave_rescue(job: Job) -> Outcome:
    """Put the server back as it was before the rescue, however far that had come."""
    subject = await Subject.of(job)
    discarded = await discard_prepared(job)
    await subject.verbs.boot_from(subject.server.id, subject.server.disk_id)
    had_drive = await job.tools.database.transact(lambda c: store.find(c, FirstBootRecord, subject.server.id))
    await subject.write_drive(await subject.guest() if had_drive else None)
    return Outcome(changes=[*discarded.changes, subject.change(rescue_image="", iso="")])


KINDS: Final = (
    TaskKind("rename", "rename server", TaskData, destructive=False).with_stages(do=step(rename_server)),
    TaskKind("eject", "eject ISO", TaskData, destructive=True).with_stages(do=step(eject_iso)),
    TaskKind(
        "rebuild", "rebuild server", RebuildData, destructive=True, delays_start=True, reads_images=True
    ).with_stages(
        eject=step(eject_iso, "preparing", "prepare"),
        prepare=step(prepare_root, "copying the image", "stop", "undo"),
        stop=step(halt_server, "stopping the server", "swap", "undo"),
        swap=until_done(swap_root, "replacing the root disk", "configure"),
        configure=step(configure_rebuilt, "applying settings", "start", attempts_max=None),
        start=step(start_if_it_ran, "restoring the power state", DONE),
        undo=until_done(discard_prepared, "rolling back", FAILED),
    ),
    TaskKind("rescue", "rescue server", ImageData, destructive=True, delays_start=True, reads_images=True).with_stages(
        eject=step(eject_iso, "preparing", "prepare"),
        prepare=step(prepare_rescue, "copying the image", "stop", "undo"),
        stop=step(halt_server, "stopping the server", "enter", "undo"),
        enter=step(enter_rescue, "attaching the rescue disk", "start", "leave"),
        start=step(start_again, "starting the server", DONE),
        undo=until_done(discard_prepared, "rolling back", FAILED),
        leave=until_done(leave_rescue, "rolling back", "restart"),
        restart=step(start_if_it_ran, "restoring the power state", FAILED),
    ),
    TaskKind("unrescue", "end rescue of server", StartData, destructive=True, delays_start=True).with_stages(
        stop=step(halt_server, "stopping the server", "leave"),
        leave=until_done(leave_rescue, "removing the rescue disk", "start"),
        start=step(start_if_it_ran, "restoring the power state", DONE),
    ),
)
