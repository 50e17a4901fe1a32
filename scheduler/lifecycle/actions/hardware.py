"""Actions that change a server's virtual hardware and its CDs. A CD is the server's own copy of an ISO."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.virtual_hardware import hardware_verbs
from scheduler.lifecycle.actions.changes import Subject
from scheduler.lifecycle.actions.drive import refresh_drive
from scheduler.lifecycle.servers import from_image
from scheduler.records.disk_ids import Companion
from scheduler.tasks.machine import DONE, FAILED, step, until_done
from scheduler.tasks.task_data.servers import CdData, HardwareData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Change, Job, Outcome


async def change_hardware(job: Job) -> Outcome:
    """Give the halted VM what is asked for, and keep the rest."""
    subject, data = await Subject.of(job), job.data(HardwareData)
    server, wanted = subject.server, data.wanted
    if not (await subject.vm()).machine_type and not (wanted.disk_bus and wanted.nic_model):
        raise Refused(f"server {server.name} was adopted, and would lose its devices; name a disk bus and a NIC model")
    hardware = wanted.over(server.options.hardware)
    await hardware_verbs(subject.hypervisor).change(
        server.id, hardware, newest_machine=data.newest_machine, drop_tpm=wanted.tpm is False
    )
    if server.device_tags:
        await refresh_drive(job, server)
    return Outcome(changes=await subject.hardware_changes(hardware, wanted.over(server.options.chosen_hardware)))


async def check_drive(job: Job) -> Outcome:
    """Fail before the old CD is gone and gigabytes are copied."""
    subject, data = await Subject.of(job), job.data(CdData)
    if data.image:
        await hardware_verbs(subject.hypervisor).check_drive(subject.server.id, drivers=data.drivers)
    return Outcome()


async def empty_drive(job: Job) -> Outcome:
    subject = await Subject.of(job)
    await subject.remove(Companion.DRIVERS if job.data(CdData).drivers else Companion.ISO)
    return Outcome(changes=[_note_cd(subject, "")])


async def fill_drive(job: Job) -> Outcome:
    """Copy the ISO beside the root disk, and insert it."""
    subject, data = await Subject.of(job), job.data(CdData)
    if not data.image:
        return Outcome()
    server, root, image = subject.server, await subject.root(), await from_image.read_image(job, data.image)
    cd = from_image.cd(job.tools.images, server, image, root.sr, drivers=data.drivers)
    assert cd is not None
    await subject.verbs.make_disk(server.id, replace(cd, copies=root.copies), job.progress)
    await hardware_verbs(subject.hypervisor).insert_cd(server.id, cd.disk_id, drivers=data.drivers)
    return Outcome(changes=[_note_cd(subject, image.name)])


def _note_cd(subject: Subject, name: str) -> Change:
    if subject.job.data(CdData).drivers:
        return subject.change(options=replace(subject.server.options, drivers_iso=name))
    return subject.change(iso=name)


KINDS: Final = (
    TaskKind("hardware", "change hardware of server", HardwareData, destructive=True).with_stages(
        do=step(change_hardware, attempts_max=None)
    ),
    TaskKind("cd", "change CD of server", CdData, destructive=True, reads_images=True).with_stages(
        check=step(check_drive, "preparing", "eject"),
        eject=step(empty_drive, "ejecting the CD", "insert"),
        insert=step(fill_drive, "copying the image", DONE, "undo"),
        undo=until_done(empty_drive, "rolling back", FAILED),
    ),
)
