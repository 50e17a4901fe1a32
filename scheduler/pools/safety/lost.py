"""What `status` says about sectors that no copy has intact: whose they are, where, and what to run. Pure.

A disk's lost sectors can be written again. A snapshot is never written, so it can only be deleted. A snapshot is named once
its disk no longer has the same loss, since repairing the disk comes first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.hypervisor import DiskFacts
from scheduler.drivers.replication import LostRange
from scheduler.pools.safety.disks import Safety, Trouble
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.words import counted, lost_text, utc_minute
from scheduler.records.volume.backups import BackupRecord

REPAIR: Final = "ringstead volume ring repair"
LOSSES_MAX: Final = 8
"""How many get a line of their own. The others are counted."""


@dataclass(frozen=True, slots=True)
class LostData:
    """What one disk, or one snapshot of it, has lost. `snapshot` is that one's name."""

    disk: DiskFacts
    owner_id: str
    """The id of the server or the volume."""
    ranges: tuple[LostRange, ...]
    snapshot: str = ""
    snapshot_id: str = ""


@dataclass(frozen=True, slots=True)
class Owner:
    """The server or the volume that has a disk, and the disk's newest good backup."""

    name: str
    project: str
    backup: BackupRecord | None = None


def lost_data(pool: PoolDisks, names: Mapping[str, str]) -> list[LostData]:
    """List the disks with lost sectors, and then the snapshots that alone have some."""
    disks: list[LostData] = []
    snapshots: list[LostData] = []
    for each in pool.replica_sets:
        if not each.disk.snapshot_of and (ranges := _lost(each.disk)):
            disks.append(LostData(each.disk, each.owner_id, ranges))
            continue
        for snapshot in each.snapshots:
            if (ranges := _lost(snapshot)) and not is_temporary(snapshot.disk_id):
                name = pool.snapshot_name(snapshot, names)
                snapshots.append(LostData(each.disk, each.owner_id, ranges, name, snapshot.disk_id))
    return [*sorted(disks, key=lambda each: each.disk.name), *sorted(snapshots, key=lambda each: each.snapshot)]


def lost_bytes(losses: Iterable[LostData]) -> dict[str, int]:
    """Sum up the listed ranges of each kind, `disk` and `snapshot`."""
    sums = {"disk": 0, "snapshot": 0}
    for loss in losses:
        sums["snapshot" if loss.snapshot else "disk"] += sum(each.length for each in loss.ranges)
    return sums


def lost_troubles(losses: Sequence[LostData], owners: Mapping[str, Owner]) -> Iterator[Trouble]:
    """Describe the first LOSSES_MAX losses. `owners` is by disk id, and lacks the disks that have no record."""
    for loss in losses[:LOSSES_MAX]:
        subject = f"lost/{loss.snapshot_id or loss.disk.disk_id}"
        if (owner := owners.get(loss.disk.disk_id)) is None:
            text = f"disk {loss.disk.name}, which no server or volume has, has lost {lost_text(loss.ranges)}"
            yield Trouble(Safety.DAMAGED, text, "see `ringstead task list`", subject)
        elif loss.snapshot:
            yield Trouble(Safety.DAMAGED, *_of_snapshot(loss, owner), subject)
        else:
            yield Trouble(Safety.DAMAGED, *_of_disk(loss, owner), subject)
    if more := losses[LOSSES_MAX:]:
        text = f"{counted(len(more), 'more disk or snapshot has', 'more disks or snapshots have')} lost sectors"
        yield Trouble(Safety.DAMAGED, text, "they are named once the others are repaired", "lost/more")


def _of_disk(loss: LostData, owner: Owner) -> tuple[str, str]:
    """The text and the remedy."""
    title = f"disk {loss.disk.name} of server" if loss.disk.server_id else "volume"
    text = f"{title} {owner.name} in project {owner.project} has lost {lost_text(loss.ranges)}, so reads there fail"
    name = f"{owner.name} --server" if loss.disk.server_id else owner.name
    command = f"{REPAIR} {name} --project {owner.project}"
    if owner.backup is None:
        return text, f"it has no backup, so fill the gap with zeros: `{command} --zero`"
    newest = f"{owner.backup.name} of {utc_minute(owner.backup.created_s)}"
    return text, f"its newest backup is {newest}: run `{command} --from-backup`, or use `--zero`"


def _of_snapshot(loss: LostData, owner: Owner) -> tuple[str, str]:
    """The text and the remedy."""
    noun = "server" if loss.disk.server_id else "volume"
    title = f"snapshot {loss.snapshot} of {noun} {owner.name} in project {owner.project}"
    text = f"{title} has lost {lost_text(loss.ranges)}, but the {noun} itself has not"
    command = f"ringstead {noun} snapshot {owner.name} {loss.snapshot} --project {owner.project} --delete"
    return text, f"delete the snapshot: `{command}`"


def _lost(disk: DiskFacts) -> tuple[LostRange, ...]:
    return disk.replication.lost if disk.replication else ()
