"""The steps that servers and volumes share.

Problem: a step may be repeated while its task from the first time still runs.

Idea: a step waits until its server or volume is idle, compares it with what is wanted, and sends a request only for a
difference. A backup's id comes from the operation and a saved count of attempts, so a repeated step names the same
backup.

Invariants:
- `detach` leaves alone a volume that it finds on another server.
- `back_up` returns only once this operation's backup is available. An older backup does not count.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final

from scheduler.answers.servers import ServerDetails
from scheduler.answers.storage import VolumeDetails
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.formats.public_names import DEFAULT_TYPE
from scheduler.lifecycle.servers.labels import Labels, changed_metadata
from scheduler.lifecycle.servers.needs import Need
from scheduler.records.volume.backups import BackupState
from scheduler.requests.backups import CreateBackup, ShowBackup
from scheduler.requests.servers import CheckNeed, ShowServer
from scheduler.requests.volumes import AttachVolume, DetachVolume, ShowVolume
from scheduler.stacks.hot.schema import BadProperty, Unknown, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, ResourceFailed, Step
from scheduler.stacks.types.lookups import find, or_none, run_task, shown_name, wait_for_task

GIB: Final = 1 << 30


def known(value: Any) -> Any:
    """Return the value, or None if it is an `Unknown`. It may still have one inside."""
    return None if isinstance(value, Unknown) else value


def entries(properties: Values, name: str) -> list[tuple[int, Values]]:
    """Return the known items of a property that is a list of maps, with their indexes."""
    items = known(properties[name]) or ()
    return [(index, each) for index, each in enumerate(items) if known(each)]


def metadata_of(properties: Values) -> dict[str, str]:
    """Return the known entries of the property `metadata` as text. As in Heat, a value that is no text becomes JSON."""
    given = known(properties["metadata"]) or {}
    found = {}
    for key, each in given.items():
        if not first_unknown(each):
            found[str(key)] = each if isinstance(each, str) else json.dumps(each)
    return found


def check_metadata(properties: Values) -> None:
    """Raise BadProperty if the cloud would refuse the property `metadata`."""
    try:
        changed_metadata({}, Labels(metadata=metadata_of(properties)))
    except RequestError as error:
        raise BadProperty(str(error), "metadata") from None


def whole_gib(size_bytes: int) -> int:
    """Return a size in GiB, rounded up."""
    return -(-size_bytes // GIB)


def volume_text(volume: Any) -> str:
    """Describe a volume's record for a message, such as `volume db of 20 GiB`."""
    return f"volume {shown_name(volume)} of {whole_gib(volume.size_bytes)} GiB"


async def type_name(cloud: Cloud, wanted: str | None) -> str:
    """Return the service's name for the volume type of this name or id. Empty for none, and for the default type."""
    if not wanted or wanted == DEFAULT_TYPE:
        return ""
    volume_type = await find(cloud, "cinder.vtype", wanted)
    return str(volume_type.name)


async def checked(cloud: Cloud, need: Need) -> tuple[Need]:
    """Check a need with the cloud, and return it as a tuple for `Demand.needs`. Raises BadProperty if it is refused."""
    try:
        await cloud.ask(CheckNeed(cloud.project, need))
    except ServiceError as error:
        if error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE):
            raise
        raise BadProperty(str(error)) from None
    return (need,)


async def show_server(cloud: Cloud, server_id: str) -> ServerDetails:
    """Return a server's details as they are now. Raises ServiceError: NOT_FOUND."""
    return (await cloud.ask(ShowServer(server_id, cloud.project)))[0]


async def idle_server(cloud: Cloud, server_id: str) -> ServerDetails:
    """Wait until a server's tasks have ended, in whatever way, and return its details."""
    while (server := await show_server(cloud, server_id)).task:
        with suppress(ResourceFailed):
            await wait_for_task(cloud, server.task.id)
    return server


async def idle_volume(cloud: Cloud, volume_id: str) -> VolumeDetails:
    """Wait until a volume's tasks have ended, in whatever way, and return its details."""
    while (volume := await cloud.ask(ShowVolume(volume_id, cloud.project))).task:
        with suppress(ResourceFailed):
            await wait_for_task(cloud, volume.task.id)
    return volume


async def attach(cloud: Cloud, volume_id: str, server_id: str, delete_with_server: bool = False) -> None:
    """Attach a volume to a server, unless it has it already.

    A volume that the server's host does not reach is moved first.
    """
    volume = await idle_volume(cloud, volume_id)
    if volume.record.server_id != server_id:
        await run_task(cloud, AttachVolume(volume_id, cloud.project, server_id, False, delete_with_server, bring=True))


async def detach(cloud: Cloud, volume_id: str, server_id: str) -> None:
    """Detach a volume from a server. Do nothing unless this server has it."""
    volume = await or_none(idle_volume(cloud, volume_id))
    if volume and volume.record.server_id == server_id:
        await run_task(cloud, DetachVolume(volume_id, cloud.project))


async def back_up(step: Step, *, server: str = "", volume: str = "") -> None:
    """Back up a server or a volume, for the deletion policy Snapshot. Raises ResourceFailed if that fails.

    It returns only once this operation has a verified backup: an older one lacks data.
    """
    attempt = step.data.get("backup_number", 0)
    backup_id = step.part_id(f"backup {step.operation} {attempt}")
    reason = "it is not available"
    try:
        await run_task(step, CreateBackup("", step.project, server, volume, id=backup_id))
    except ResourceFailed as error:
        reason = str(error)
    backup = await or_none(step.ask(ShowBackup(backup_id, step.project)))
    if backup is None or backup.state is not BackupState.AVAILABLE:
        await step.save(backup_number=attempt + 1)
        raise ResourceFailed(f"nothing was deleted, because the backup failed: {reason}")
