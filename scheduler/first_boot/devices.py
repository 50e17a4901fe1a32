"""Device tags: a word of the user's on a disk or NIC, by which the guest finds it in `meta_data.json`.

Problem: a guest with two equal volumes or NICs cannot tell which is meant for what.

Idea: the server's record keeps each tag under the device's key, which is a NIC's MAC or a disk's id. Where the device is in
the guest, only the pool knows. A config drive takes that from the VM. The metadata service is built from records alone, so
the watcher copies it into the record (`ServerRecord.device_places`).

As in Nova, only tagged devices are listed. A tag whose device has left is ignored, and dropped at the next change.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.first_boot.guest import GuestDevice
from scheduler.records import store
from scheduler.records.network.networks import PortRecord
from scheduler.records.types import ServerRecord, TaskRecord, TaskState, VolumeRecord

TAG_CHARACTERS_MAX: Final = 60


def check_tag(tag: str) -> str:
    """Check a device's tag, and return it. Empty is no tag. Raises RequestError."""
    if len(tag) > TAG_CHARACTERS_MAX or not tag.isprintable() or {*tag} & {*",/"}:
        raise RequestError(
            f"device tag {short(tag)!r} must have 1 to {TAG_CHARACTERS_MAX} printable characters, and no comma or slash"
        )
    return tag


def tag_devices(connection: Connection, server: ServerRecord, tags: Mapping[str, str]) -> None:
    """Record the tags of devices that the server gets, by their keys. An empty tag removes an earlier one. RequestError."""
    if not server.device_tags and not any(tags.values()):
        return
    present = {server.disk_id, *(volume.id for volume in store.all_of(connection, VolumeRecord, server_id=server.id))}
    present |= {port.mac for port in store.all_of(connection, PortRecord, server_id=server.id)}
    kept = {key: tag for key, tag in server.device_tags.items() if key in present or _is_coming(connection, key)}
    changed = {key: tag for key, tag in {**kept, **tags}.items() if check_tag(tag)}
    store.change(connection, ServerRecord, server.id, device_tags=changed)


def _is_coming(connection: Connection, key: str) -> bool:
    """A volume names its server only when its task has succeeded."""
    return any(
        task.kind == "attach" for task in store.all_of(connection, TaskRecord, subject=key, state=TaskState.OPEN)
    )


def guest_devices(tags: Mapping[str, str], places: Mapping[str, Sequence[str]]) -> tuple[GuestDevice, ...]:
    """The tagged devices that have a place: NICs first."""
    found = (GuestDevice(":" in key, key, tag, *places[key]) for key, tag in tags.items() if key in places)
    return tuple(sorted(found, key=lambda each: (not each.is_nic, each.address, each.key)))
