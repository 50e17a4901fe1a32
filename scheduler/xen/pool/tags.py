"""How Ringstead's ids are written on what it makes in a pool.

The tags are keys of `other_config`, which XenAPI keeps with VMs and VDIs through moves. It also copies them with every
clone, copy, snapshot and restored backup, so a tag alone proves nothing: `ownership` says which objects the tags were
written for, and everything else here is asked about those only. The rules:

- `ringstead-uuid` is the UUID of the VM or VDI that the tags were written for. A copy has another UUID.
- A VM with `ringstead-server` is that server's VM unless it `is_a_snapshot`; then it is a snapshot of the server.
  `ringstead-snapshot` names it and `ringstead-snapshot-uuid` is its UUID: its `ringstead-uuid` stays the VM's, since
  `VM.revert` gives the VM the snapshot's `other_config`.
- A VBD with `ringstead-disk` holds that disk. Moving a disk gives it another UUID, but the VBD stays.
- A VDI with `ringstead-disk` is that disk, unless it `is_a_snapshot`. A snapshot that was asked for as a disk of its own
  has `ringstead-snapshot-of` beside its own `ringstead-disk`; any other snapshot belongs to a server's snapshot and has
  no disk id.
- `ringstead-unfinished` stands on what is not whole yet, from its creation until it is.
- What has another cluster's id in `ringstead-cluster`, or none, is nobody's that we know, and is not touched.

A call that makes a VM cannot say its UUID yet, and `VM.clone` and `VM.snapshot` can set no tag at all. All of them set
the *name*. So until the tags are on, which is the next thing done, the name says whose it is (`birth_name`,
`snapshot_name`). Somebody may give a copy the same name: `ownership` marks such VMs in its caches (`NAMESAKE`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from scheduler.formats.xapi_records import Record as Record

CLUSTER = "ringstead-cluster"
SERVER = "ringstead-server"
DISK = "ringstead-disk"
BUILD = "ringstead-build"
SNAPSHOT = "ringstead-snapshot"
SNAPSHOT_OF = "ringstead-snapshot-of"
UNFINISHED = "ringstead-unfinished"
MIGRATION_STATE = "ringstead-passport"
"""On a VM that moves to another pool: see `arrivals`."""
UUID = "ringstead-uuid"
SNAPSHOT_UUID = "ringstead-snapshot-uuid"
CLONED = "ringstead-cloned"
"""On an unfinished VM whose disks, which were cloned with it, have no tags of their own yet."""
NAMESAKE = "ringstead-namesake"
"""Not a tag: a field that `ownership` adds to the record of a VM whose name proves nothing."""
SET_ASIDE = "ringstead-set-aside"
"""On a volume whose VM is being reverted: the server that it goes back into, and its mode."""
NEW = "new"
"""`ringstead-unfinished` of a disk that is empty still: its UUID is written before its content."""

BIRTH = re.compile(r"ringstead ([A-Za-z0-9-]{1,64}) builds ([A-Za-z0-9-]{1,64}), attempt (\d{1,19})")
TAKEN = re.compile(r"ringstead ([A-Za-z0-9-]{1,64}) keeps ([A-Za-z0-9-]{1,64}) as ([A-Za-z0-9-]{1,64})")


def birth_name(cluster: str, server_id: str, build: int) -> str:
    """What a VM is called between its creation and its tagging."""
    return f"ringstead {cluster} builds {server_id}, attempt {build}"


def snapshot_name(cluster: str, server_id: str, snapshot_id: str) -> str:
    """What a server's snapshot is called between its creation and its tagging."""
    return f"ringstead {cluster} keeps {server_id} as {snapshot_id}"


def ours(record: Record, cluster: str) -> dict[str, str]:
    """The `other_config` of what has this cluster's tags, else nothing."""
    return {f"{key}": f"{value}" for key, value in _config(record, cluster).items()}


def _config(record: Record, cluster: str) -> Mapping[str, object]:
    """Return our tags like `ours`, but without the copy, for reading a tag or two."""
    config = record.get("other_config")
    return config if isinstance(config, (dict, Mapping)) and config.get(CLUSTER) == cluster else {}


def is_snapshot(record: Record) -> bool:
    return record.get("is_a_snapshot") is True


def is_untagged(vm: Record, cluster: str) -> bool:
    """Whether it is a VM whose disks have no tags yet: they are those that it was cloned with."""
    return _birth(vm, cluster) is not None or CLONED in _config(vm, cluster)


def _birth(vm: Record, cluster: str) -> re.Match[str] | None:
    if _config(vm, cluster) or is_snapshot(vm) or vm.get(NAMESAKE) is True:
        return None
    born = BIRTH.fullmatch(str(vm.get("name_label")))
    return born if born is not None and born[1] == cluster else None


def server_of(vm: Record, cluster: str) -> str:
    """The server id that a VM, or a VM's snapshot, belongs to; empty if it is not this cluster's."""
    born = _birth(vm, cluster)
    return born[2] if born is not None else str(_config(vm, cluster).get(SERVER, ""))


def build_of(vm: Record, cluster: str) -> int:
    born = _birth(vm, cluster)
    text = born[3] if born is not None else ours(vm, cluster).get(BUILD, "")
    return int(text) if re.fullmatch(r"[0-9]{1,19}", text) else 0


def snapshot_of_server(vm: Record, cluster: str) -> str:
    """The id of the snapshot that this is, if it is one of this cluster's."""
    return ours(vm, cluster).get(SNAPSHOT, "") if is_snapshot(vm) else ""


def is_unfinished(record: Record, cluster: str) -> bool:
    return _birth(record, cluster) is not None or UNFINISHED in _config(record, cluster)


def disk_of(vdi: Record, cluster: str) -> str:
    """The disk id of a VDI; empty for those of other people and for disks of a server's snapshot."""
    own = _config(vdi, cluster)
    return "" if is_snapshot(vdi) and SNAPSHOT_OF not in own else str(own.get(DISK, ""))


def origin_of(vdi: Record, cluster: str) -> str:
    """The disk id that a VDI is a snapshot of; empty if it is none."""
    own = ours(vdi, cluster)
    if SNAPSHOT_OF in own:
        return own[SNAPSHOT_OF]
    return own.get(DISK, "") if is_snapshot(vdi) else ""


def owner_of(vdi: Record, cluster: str) -> str:
    """The server id whose own disk a VDI is; empty for volumes."""
    return str(_config(vdi, cluster).get(SERVER, ""))


def pending_snapshot_of(vdi: Record, cluster: str) -> str:
    """The snapshot id that a VDI was about to become when somebody died: a snapshot, and not yet renamed."""
    own = ours(vdi, cluster)
    return own.get(SNAPSHOT, "") if is_snapshot(vdi) and SNAPSHOT_OF not in own else ""


def for_server(cluster: str, server_id: str, build: int) -> dict[str, str]:
    """The tags of a VM that is being made."""
    return {CLUSTER: cluster, SERVER: server_id, BUILD: str(build), UNFINISHED: "true"}


def for_disk(cluster: str, disk_id: str, server_id: str = "") -> dict[str, str]:
    """The tags of a disk that is being made; `server_id` if it goes with that server."""
    return {**for_vbd(cluster, disk_id, server_id), UNFINISHED: NEW}


def for_vbd(cluster: str, disk_id: str, server_id: str = "") -> dict[str, str]:
    """The tags of a VBD that holds a disk; `server_id` if the disk goes with that server."""
    tags = {CLUSTER: cluster, DISK: disk_id}
    if server_id:
        tags[SERVER] = server_id
    return tags


def for_snapshot(cluster: str, snapshot_id: str, disk_id: str, uuid: str) -> dict[str, str]:
    """The tags of a finished snapshot that is a disk of its own."""
    return {CLUSTER: cluster, DISK: snapshot_id, SNAPSHOT_OF: disk_id, UUID: uuid}


def only_ours(config: Mapping[str, str]) -> dict[str, str]:
    """The tags in an `other_config`."""
    return {key: value for key, value in config.items() if key.startswith("ringstead-")}


def without_ours(config: Mapping[str, str]) -> dict[str, str]:
    """An `other_config` without any tag of any Ringstead: what a copy should begin with."""
    return {key: value for key, value in config.items() if not key.startswith("ringstead-")}


def task_key(cluster: str, mark: str) -> str:
    """The key of the pool's `other_config` that holds a task's mark."""
    return f"ringstead-task.{cluster}.{mark}"


def task_marks(pool: Record, cluster: str) -> tuple[str, ...]:
    config, prefix = pool.get("other_config"), task_key(cluster, "")
    keys = map(str, config) if isinstance(config, Mapping) else ()
    return tuple(key.removeprefix(prefix) for key in keys if key.startswith(prefix))
