"""Which of the objects in a pool are this cluster's: those that their tags were written for. Pure.

Problem: `VM.clone`, `VM.copy`, `VDI.clone`, `VDI.copy`, snapshots and Xen Orchestra's restore copy `other_config`,
our tags with it. Code that trusted the tags would start an operator's clone in the place of the server, and delete it
with the server.

Idea: what a copy does not inherit is its identity. So the tags hold the UUID of the object that they were written
for, and `owned` looks at a pool once, believes what can be proven, and takes the tags off everything else. All other
code sees only such caches, so nothing has to ask again whether a tag is true.

What proves an object to be ours:

- a VM or VDI: `ringstead-uuid` is its own UUID. A VM keeps its UUID when it moves, also to another pool (xapi imports a
  moving VM with `restore`, `xapi_vm_migrate.ml inter_pool_metadata_transfer`, `import.ml`); a copy gets another one;
- a VDI that moved, and so has another UUID: it is in a VM of ours, at a VBD that we tagged with its disk id. Only a
  move or `VM.revert` puts another VDI into a VBD that exists (`intra_pool_vdi_remap`), and a move removes the first
  one. Such disks are in `unsigned`: whoever looks writes their new UUID, so that they are known outside the VM, too;
- a snapshot of a server: `ringstead-snapshot-uuid` is its UUID. Snapshots that other tools make are theirs;
- what was made a moment ago and has no UUID in its tags yet: a VM or VM snapshot by its name, which the call that
  makes it sets; a disk that is empty still by the task of `VDI.create`, whose result it is. Copies are results of others.

An operator may clone a half-built VM and keep its name. The name proves nothing for a VM whose tags name another UUID
and the same server: that is a copy. A clone that was made before the tags were on has none. Then there are two VMs for
one build, `rivals`, and nothing of the server is removed until one of them has another name: the clone that stays alone
would look like what an interrupted build has left.

Earlier versions wrote tags without a UUID. Nothing in the pool tells what they made from its copies, so it is nobody's
here (`unnamed`), until the lifecycle has compared it with the records (`scheduler.lifecycle.observed.adoption`) and has
its UUID written. The snapshots of a server that is ours are the exception: they name it, and one that is the only one of
its id is believed.

Rejected: a secret in the tags (copied like the rest); the UUID in our records alone (a controller that dies after
`VM.create` has not written it); XenAPI's `tags` (copied as well).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from scheduler.xen.api.tasks import plain_result
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import Key, PoolCache
from scheduler.xen.pool.tags import Record

_DOUBTFUL = "doubtful"
_LOOKED_UP_BY: Mapping[str, tuple[Key, ...]] = {"VM": (tags.server_of,), "VDI": (tags.disk_of, tags.owner_of)}


@dataclass(frozen=True, slots=True)
class Claim:
    """What the tags of an object say that is not proven to be ours.

    server_id, disk_id   as the tags have them
    unnamed              they name no UUID: an earlier version wrote them, and it may be the original or a copy
    """

    server_id: str
    disk_id: str
    unnamed: bool


@dataclass
class Owned(PoolCache):
    """A cache whose tags are true. `claims`, `unsigned` and `unlabelled` are by reference."""

    claims: dict[str, Claim] = field(default_factory=dict)
    unsigned: dict[str, dict[str, str]] = field(default_factory=dict)
    """VDIs that are ours by their place in a VM, and the tags that they should have."""
    rivals: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """UUIDs of VMs that may all be what one build of a server has made, by server id."""

    def __init__(self, cache: PoolCache, cluster: str = "") -> None:
        super().__init__()
        self.token = cache.token
        self.tables = dict(cache.tables)
        self.claims = {}
        self.unsigned = {}
        self.rivals = {}
        self._cluster = cluster
        for name, keys in _LOOKED_UP_BY.items():
            self.tables[name] = cache.tables[name].copy()
            self._keys[name] = {(key, cluster): dict(cache.keys(name, key, cluster)) for key in keys}

    @cached_property
    def unlabelled(self) -> dict[str, dict[str, str]]:
        """VBDs of VMs of ours that hold a disk of ours and do not say which, and the tags that they should have: another
        tool has taken the disk out and put it back, or an earlier version put it in."""
        return _unlabelled(self, self._cluster)


def owned(cache: PoolCache, cluster: str) -> Owned:
    """The cache with this cluster's tags on those VMs and VDIs alone that are this cluster's."""
    seen = Owned(cache, cluster)
    vms, doubtful = seen.table("VM"), dict(cache.where("VM", _proof, cluster, _DOUBTFUL))
    born = _born(seen, doubtful, cluster)
    for ref, vm in doubtful.items():
        if not tags.is_snapshot(vm):
            seen.put("VM", ref, _vm(seen, ref, vm, cluster, believed=ref in born))
    counts = Counter(_old_snapshot(vm, cluster) for vm in doubtful.values())
    counts.pop("", None)
    for ref, vm in doubtful.items():
        if tags.is_snapshot(vm):
            alone = counts[_old_snapshot(vm, cluster)] == 1 and _is_of_ours(vms, vm, cluster)
            seen.put("VM", ref, _snapshot(vm, cluster, believed=alone))
    _disks(seen, cache, cluster)
    return seen


def _proof(vm: Record, cluster: str) -> str:
    """Return _DOUBTFUL if a VM's owner needs a second look, or else "".

    Most VMs are plainly ours or plainly not, and need no second look.
    """
    if not tags.ours(vm, cluster):
        return _DOUBTFUL if tags.BIRTH.fullmatch(str(vm.get("name_label"))) else ""
    return "" if _named(vm) and not tags.is_snapshot(vm) else _DOUBTFUL


def _disk_proof(vdi: Record, cluster: str) -> str:
    return "" if _named(vdi) and tags.ours(vdi, cluster) else _DOUBTFUL


def _vdi_of(vbd: Record, _cluster: str) -> str:
    return str(vbd.get("VDI"))


def _named(record: Record, key: str = tags.UUID) -> bool:
    """Whether the tags were written for this very object."""
    config = record.get("other_config")
    uuid = record.get("uuid")
    return isinstance(config, (dict, Mapping)) and isinstance(uuid, str) and uuid != "" and config.get(key) == uuid


def _without_tags(record: Record) -> Record:
    config = record.get("other_config")
    return {**record, "other_config": tags.without_ours(config) if isinstance(config, Mapping) else {}}


def _claim(config: Mapping[str, str]) -> Claim:
    unnamed = tags.UUID not in config and not _is_new(config)
    return Claim(config.get(tags.SERVER, ""), config.get(tags.DISK, ""), unnamed)


def _born(seen: Owned, doubtful: Mapping[str, Record], cluster: str) -> set[str]:
    """The VMs that are ours by their name: each the only one that its build can have made. Notes `rivals`."""
    builds: dict[tuple[str, str], list[str]] = {}
    for ref, vm in doubtful.items():
        config = tags.ours(vm, cluster)
        if tags.is_snapshot(vm):
            continue
        name = tags.BIRTH.fullmatch(str(vm.get("name_label")))
        # A template that was made of a server has that server's tags, and so has what was cloned from it a moment ago.
        if name is None or name[1] != cluster or (tags.UUID in config and config.get(tags.SERVER) == name[2]):
            continue
        builds.setdefault((name[2], name[3]), []).append(ref)
    alone = set()
    for build, found in builds.items():
        made = [
            ref
            for ref, vm in seen.where("VM", tags.server_of, cluster, build[0])
            if ref not in doubtful and tags.ours(vm, cluster).get(tags.BUILD) == build[1]
        ]
        every = [*made[-1:], *found]
        if len(every) == 1:
            alone.add(found[0])
        else:
            uuids = (str(seen.table("VM")[ref].get("uuid")) for ref in every)
            seen.rivals[build[0]] = (*seen.rivals.get(build[0], ()), *uuids)
    return alone


def _vm(seen: Owned, ref: str, vm: Record, cluster: str, *, believed: bool) -> Record:
    config = tags.ours(vm, cluster)
    if believed:
        return _without_tags(vm) if config else vm
    if config:
        seen.claims[ref] = _claim(config)
        vm = _without_tags(vm)
    return {**vm, tags.NAMESAKE: True} if tags.is_untagged(vm, cluster) else vm


# ------------------------------------------------------------------------------------------------------ servers' snapshots


def _old_snapshot(vm: Record, cluster: str) -> str:
    """The id of a snapshot that an earlier version made, or that looks like one."""
    config = tags.ours(vm, cluster) if tags.is_snapshot(vm) else {}
    return "" if tags.SNAPSHOT_UUID in config else config.get(tags.SNAPSHOT, "")


def _is_of_ours(vms: Mapping[str, Record], snapshot: Record, cluster: str) -> bool:
    vm = vms.get(str(snapshot.get("snapshot_of")), {})
    return tags.server_of(vm, cluster) != "" and tags.server_of(vm, cluster) == tags.server_of(snapshot, cluster)


def _snapshot(vm: Record, cluster: str, *, believed: bool) -> Record:
    config = tags.ours(vm, cluster)
    if not config or _named(vm, tags.SNAPSHOT_UUID):
        return vm
    taken = tags.TAKEN.fullmatch(str(vm.get("name_label")))
    if taken is not None and taken[1] == cluster:
        return {**vm, "other_config": {**config, tags.SERVER: taken[2], tags.SNAPSHOT: taken[3]}}
    return vm if believed and config.get(tags.SNAPSHOT) else _without_tags(vm)


# ------------------------------------------------------------------------------------------------------------------- disks


def _disks(seen: Owned, cache: PoolCache, cluster: str) -> None:
    raw = cache.table("VDI")
    doubtful = dict(cache.where("VDI", _disk_proof, cluster, _DOUBTFUL))
    vbds = [cache.table("VBD")[ref] for ref, vdi in cache.keys("VBD", _vdi_of, cluster).items() if vdi in doubtful]
    placed = {
        ref: marks
        for ref, marks in _placed(seen, vbds, raw, cluster).items()
        if tags.is_snapshot(raw[ref])
        or not any(_named(vdi) for _, vdi in cache.where("VDI", tags.disk_of, cluster, marks[tags.DISK]))
    }
    created = _created(cache)
    for ref, vdi in doubtful.items():
        config = tags.ours(vdi, cluster)
        if ref in placed:
            kept = {key: value for key, value in config.items() if key == tags.UNFINISHED}
            seen.unsigned[ref] = {**placed[ref], tags.UUID: str(vdi.get("uuid"))}
            seen.put("VDI", ref, {**vdi, "other_config": {**_without_tags(vdi)["other_config"], **kept, **placed[ref]}})
        elif config and not ((ref in created and _is_new(config)) or _is_pending(raw, vdi, cluster)):
            seen.claims[ref] = _claim(config)
            seen.put("VDI", ref, _without_tags(vdi))


def _unlabelled(seen: Owned, cluster: str) -> dict[str, dict[str, str]]:
    found, disk_ids = {}, seen.keys("VDI", tags.disk_of, cluster)
    for ref, vbd in seen.table("VBD").items():
        disk_id = disk_ids.get(str(vbd.get("VDI")))
        if not disk_id or tags.disk_of(vbd, cluster) == disk_id:
            continue
        if vbd.get("type") == "CD":
            continue  # anybody may put another disc into a drive, so a label on it would prove nothing
        vdi, vm = seen.record("VDI", str(vbd.get("VDI"))), seen.record("VM", str(vbd.get("VM")))
        if vdi is None or vm is None or tags.is_snapshot(vm) or tags.is_untagged(vm, cluster):
            continue
        if tags.server_of(vm, cluster):
            found[ref] = tags.for_vbd(cluster, disk_id, tags.owner_of(vdi, cluster))
    return found


def _placed(seen: Owned, vbds: list[Record], vdis: Mapping[str, Record], cluster: str) -> dict[str, dict[str, str]]:
    """Return the VDIs in VMs and snapshots of ours at VBDs that say which disk they hold, with those tags."""
    found: dict[str, dict[str, str]] = {}
    for vbd in vbds:
        vm = seen.record("VM", str(vbd.get("VM")))
        server = tags.server_of(vm, cluster) if vm is not None else ""
        ref = str(vbd.get("VDI"))
        # A VM that was cloned a moment ago has the VBD tags of what it was cloned from.
        if vm is None or not server or tags.is_untagged(vm, cluster) or ref not in vdis:
            continue
        config = tags.ours(vbd, cluster)
        if not config.get(tags.DISK) and tags.is_snapshot(vm):
            # Earlier versions tagged no VBDs. A snapshot's disks are those that it was made with.
            config = tags.ours(vdis[ref], cluster)
        if config.get(tags.DISK) and config.get(tags.SERVER, server) == server:
            found[ref] = {key: config[key] for key in (tags.CLUSTER, tags.DISK, tags.SERVER) if key in config}
    return found


def _created(cache: PoolCache) -> set[str]:
    """The VDIs that `VDI.create` has made, by those of its tasks that are there."""
    tasks = cache.table("task").values()
    return {plain_result(str(task.get("result"))) for task in tasks if task.get("name_label") == "Async.VDI.create"}


def _is_new(config: Mapping[str, str]) -> bool:
    """Whether these are the tags of a disk that was made a moment ago: empty, without its UUID."""
    return config.get(tags.UNFINISHED) == tags.NEW and tags.UUID not in config


def _is_pending(vdis: Mapping[str, Record], vdi: Record, cluster: str) -> bool:
    """Whether it is the snapshot that we are taking of a disk of ours: the disk says under which id, and no VM has it."""
    wanted = tags.pending_snapshot_of(vdi, cluster)
    source = vdis.get(str(vdi.get("snapshot_of")), {})
    if not wanted or vdi.get("VBDs") or not _named(source) or tags.ours(source, cluster).get(tags.SNAPSHOT) != wanted:
        return False
    if any(_named(other) and tags.disk_of(other, cluster) == wanted for other in vdis.values()):
        return False  # it was taken, and the disk was not told
    rivals = (
        other for other in vdis.values() if other.get("snapshot_of") == vdi.get("snapshot_of") and not other.get("VBDs")
    )
    return sum(tags.pending_snapshot_of(other, cluster) == wanted for other in rivals) == 1
