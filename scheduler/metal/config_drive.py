"""The config drives of a deployment: as a server's, but each file system is a partition of the machine's disk.

A task keeps their files, sealed. The file systems are made when the order is given.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import Any, Final

from scheduler.errors import RequestError
from scheduler.first_boot.documents import OPENSTACK_VERSIONS, nocloud_files, openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.iso import iso_image
from scheduler.records.secrets import PoolSecrets

DRIVE_BYTES_MAX: Final = 4 << 20
NETWORK_DATA_BYTES_MAX: Final = 64 << 10
ROOM_BYTES: Final = 4 << 20
"""What the partitions need at least, behind the image."""
_PLACE: Final = "config drive"
_FINISHED: Final = ""
"""In the place of a label and a path: a whole file system."""


def seal_drives(secrets: PoolSecrets, guest: Guest, network_data: Mapping[str, Any], finished: bytes) -> str:
    """Make the files of a deployment's config drives, and return them encrypted, as text for the task's data.

    `finished` is a whole file system that a client has made. If it is given, it is the only drive. Raises RequestError.
    """
    network = json.dumps(dict(network_data)).encode()
    if len(finished) > DRIVE_BYTES_MAX or len(network) > NETWORK_DATA_BYTES_MAX:
        limits = f"{DRIVE_BYTES_MAX >> 20} MiB, and its network data at most {NETWORK_DATA_BYTES_MAX >> 10} KiB"
        raise RequestError(f"a config drive has at most {limits}")
    openstack = openstack_files(guest)
    latest = {path: data for path, data in openstack.items() if path.startswith("openstack/latest/")}
    drives = {"cidata": nocloud_files(guest) | latest, "config-2": openstack}  # see `scheduler.first_boot.drive`
    if network_data:  # cloud-init would prefer NoCloud, which has another format for it
        given = {f"openstack/{version}/network_data.json": network for version in OPENSTACK_VERSIONS}
        drives = {"config-2": drives["config-2"] | given}
    if finished:
        drives = {_FINISHED: {_FINISHED: finished}}
    plain = {}
    for label, files in drives.items():
        plain[label] = {path: _base64(data) for path, data in files.items()}
    return _base64(secrets.seal_json(_PLACE, plain))


def open_drives(secrets: PoolSecrets, sealed: str) -> tuple[str, ...]:
    """Decrypt the result of `seal_drives`, and return the file system of each drive, in base64."""
    file_systems = []
    for label, files in secrets.open_json(_PLACE, b64decode(sealed)).items():
        if label == _FINISHED:
            file_systems.append(files[_FINISHED])
        else:
            contents = {path: b64decode(data) for path, data in files.items()}
            file_systems.append(_base64(iso_image(label, contents)))
    return tuple(file_systems)


def _base64(data: bytes | bytearray) -> str:
    return b64encode(data).decode()
