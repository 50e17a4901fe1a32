"""The names that EC2's clients give to attachments.

A client attaches a volume as /dev/sdf and finds it again by that name, but the pool chooses the guest's device. So the name
is only recorded, as on AWS's Nitro hosts. Every attachment sets it, so that none inherits an earlier one's.
"""

from __future__ import annotations

import re

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.types import ServerRecord, VolumeRecord


def set_device_alias(connection: Connection, server: ServerRecord, volume_id: str, alias: str) -> None:
    """Set the device name of an attached volume. An empty alias is none. Raises RequestError."""
    if alias and not re.fullmatch(r"(/dev/)?[a-z]{1,8}[0-9]{0,2}", alias):
        raise RequestError(f"{short(alias)!r} is not a device name; write one like /dev/sdf")
    for other in store.all_of(connection, VolumeRecord, server_id=server.id) if alias else ():
        if other.id != volume_id and alias == (other.device_alias or f"/dev/{other.device}"):
            raise RequestError(f"server {server.name} has volume {other.name} as {alias}; name another device")
    store.change(connection, VolumeRecord, volume_id, device_alias=alias)
