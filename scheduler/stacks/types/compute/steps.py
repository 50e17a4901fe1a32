"""The steps that servers and volumes share.

A step may be repeated while its task from the first time still runs. So each waits until its server or volume is idle,
compares it with what is wanted, and sends a request only for a difference.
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
from scheduler.requests.base import Request
from scheduler.requests.servers import CheckNeed, ShowServer
from scheduler.requests.volumes import AttachVolume, DetachVolume, ShowVolume
from scheduler.stacks.hot.schema import BadProperty, Unknown, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, ResourceFailed, Step
from scheduler.stacks.types.lookups import find, finish, or_none, shown_name

GIB: Final = 1 << 30


def known(value: Any) -> Any:
    """None for a value that a plan does not know yet."""
    return None if isinstance(value, Unknown) else value


def entries(properties: Values, name: str) -> list[tuple[int, Values]]:
    """The known items of a list of maps, with their indexes."""
    return [(index, each) for index, each in enumerate(known(properties[name]) or ()) if known(each)]


def metadata_of(properties: Values) -> dict[str, str]:
    """As in Heat, a value that is no text becomes JSON."""
    items = (item for item in (known(properties["metadata"]) or {}).items() if not first_unknown(item[1]))
    return {str(key): each if isinstance(each, str) else json.dumps(each) for key, each in items}


def check_metadata(properties: Values) -> None:
    """Raises BadProperty."""
    try:
        changed_metadata({}, Labels(metadata=metadata_of(properties)))
    except RequestError as error:
        raise BadProperty(str(error), "metadata") from None


def volume_text(volume: Any) -> str:
    """A volume's record, for `data_at_risk`."""
    return f"volume {shown_name(volume)} of {-(-volume.size_bytes // GIB)} GiB"


async def type_name(cloud: Cloud, wanted: str | None) -> str:
    """What the service calls a volume type."""
    return "" if not wanted or wanted == DEFAULT_TYPE else str((await find(cloud, "cinder.vtype", wanted)).name)


async def checked(cloud: Cloud, need: Need) -> tuple[Need]:
    """For `Demand.needs`. Raises BadProperty if the cloud would refuse it."""
    try:
        await cloud.ask(CheckNeed(cloud.project, need))
    except ServiceError as error:
        if error.kind in (ErrorKind.BUSY, ErrorKind.UNAVAILABLE):
            raise
        raise BadProperty(str(error)) from None
    return (need,)


async def run(cloud: Cloud, request: Request[Any]) -> None:
    """Send a request, and wait for its task. Raises ResourceFailed."""
    await finish(cloud, (await cloud.ask(request)).task_id)


async def show_server(cloud: Cloud, server_id: str) -> ServerDetails:
    return (await cloud.ask(ShowServer(server_id, cloud.project)))[0]


async def idle_server(cloud: Cloud, server_id: str) -> ServerDetails:
    """The server once its tasks have ended, in whatever way."""
    while (server := await show_server(cloud, server_id)).task:
        with suppress(ResourceFailed):
            await finish(cloud, server.task.id)
    return server


async def idle_volume(cloud: Cloud, volume_id: str) -> VolumeDetails:
    """The volume once its tasks have ended, in whatever way."""
    while (volume := await cloud.ask(ShowVolume(volume_id, cloud.project))).task:
        with suppress(ResourceFailed):
            await finish(cloud, volume.task.id)
    return volume


async def attach(cloud: Cloud, volume_id: str, server_id: str, delete_with_server: bool = False) -> None:
    """A volume that the server's host does not reach is moved first."""
    if (await idle_volume(cloud, volume_id)).record.server_id != server_id:
        await run(cloud, AttachVolume(volume_id, cloud.project, server_id, False, delete_with_server, bring=True))


async def detach(cloud: Cloud, volume_id: str, server_id: str) -> None:
    """Do nothing unless this server has the volume."""
    if (volume := await or_none(idle_volume(cloud, volume_id))) and volume.record.server_id == server_id:
        await run(cloud, DetachVolume(volume_id, cloud.project))


async def back_up(step: Step, *, server: str = "", volume: str = "") -> None:
    """For the deletion policy Snapshot. Return only once this operation has a verified backup: an older one lacks data."""
    attempt = step.data.get("backup_number", 0)
    backup_id, reason = step.part_id(f"backup {step.operation} {attempt}"), "it is not available"
    try:
        await run(step, CreateBackup("", step.project, server, volume, id=backup_id))
    except ResourceFailed as error:
        reason = str(error)
    backup = await or_none(step.ask(ShowBackup(backup_id, step.project)))
    if backup is None or backup.state is not BackupState.AVAILABLE:
        await step.save(backup_number=attempt + 1)
        raise ResourceFailed(f"nothing was deleted, because the backup failed: {reason}")
