"""The `name_label` for a name that a user chose. Pure.

Problem: xapi, its storage manager, Xen Orchestra and Ringstead itself recognise some objects by their name. A volume called
`Pool Metadata Backup` gets the UUID of the disk that the hosts mount and write the pool's database to.

Idea: a name with such a meaning gets a suffix. All other names stay as they are, so that operators find them in their tools.
Ringstead finds its objects by their tags, so users never see the suffix.

Rejected: a prefix on every name (scripts look VMs up by name); refusing the names (OpenStack's clients may send any).
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Collection
from typing import Final

from scheduler.xen.pool import tags

SUFFIX: Final = " (Ringstead)"
METADATA_BACKUP: Final = "Pool Metadata Backup"
_METADATA_NAMESPACE: Final = uuid.UUID("e93e0639-2bdb-4a59-8b46-352b3f408c19")  # uuidx.ml, Hash
_DISKS: Final = (
    re.compile(METADATA_BACKUP),  # xapi_vdi.ml, create; VDI.copy passes the name of its source on to that
    re.compile(r"sysprep-.*\.iso"),  # vm_sysprep.ml, find_vdi: inserted into the VM that is being prepared
    re.compile("base copy"),  # the storage manager's name for the hidden parents of a chain
    re.compile("XO CloudConfigDrive"),  # Xen Orchestra's clients hide or delete it
)
_VMS: Final = (
    tags.BIRTH,
    tags.TAKEN,
    re.compile("Control domain on host: .*"),
    re.compile("xo-backup-temp-snapshot-name"),  # Xen Orchestra's backups destroy snapshots of this name
)


def disk_label(name: str) -> str:
    return name + SUFFIX if any(each.fullmatch(name) for each in _DISKS) else name


def vm_label(name: str, templates: Collection[str] = ()) -> str:
    """A VM's or snapshot's label. Snapshots have `is_a_template`, so they must avoid the names of `templates`."""
    return name + SUFFIX if name in templates or any(each.fullmatch(name) for each in _VMS) else name


def metadata_backup_uuid(sr_uuid: str) -> str:
    """The UUID that a disk gets if it is created on that SR as METADATA_BACKUP."""
    return str(uuid.uuid5(_METADATA_NAMESPACE, sr_uuid))
