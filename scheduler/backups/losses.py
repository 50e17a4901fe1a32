"""What a restored cluster has lost, and the backup that each lost disk is restored from. Pure.

The command that forecasts a restore and the controller that carries it out both use this.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Literal

from scheduler.backups import policy
from scheduler.records.volume.backups import BackupRecord


@dataclass(frozen=True, slots=True)
class Loss:
    """Something that has a record, and has lost its VM, disk or data.

    disk_ids    its lost disks. A server's are its own and its volumes', the root disk first
    needed      those of them without which it can't be restored
    server_id   the lost server that a volume comes back with
    stack       the name of the stack that has created it
    obstacle    why it can't be restored in its place now, whatever the backups, and what to do
    task_id     the task that is restoring it; 0 if there is none
    """

    kind: Literal["server", "volume", "image", "database"]
    id: str
    name: str
    project: str
    disk_ids: tuple[str, ...] = ()
    needed: tuple[str, ...] = ()
    server_id: str = ""
    stack: str = ""
    obstacle: str = ""
    task_id: int = 0


@dataclass(frozen=True, slots=True)
class Losses:
    """All that is known to be lost. `doubts` says where more may be: what does not answer, or can't be listed."""

    found: tuple[Loss, ...]
    doubts: tuple[str, ...] = ()


def choose_contents(
    disk_ids: Sequence[str], project: str, backups: Iterable[BackupRecord]
) -> dict[str, tuple[BackupRecord, int]]:
    """Return the backup and the index in it, for each disk that has one.

    The first disk gets its newest good backup. The others get the same one if it has them, so that they are of one instant.
    """
    candidates = policy.good(each for each in backups if each.project == project)
    chosen: dict[str, tuple[BackupRecord, int]] = {}
    for disk_id in disk_ids:
        for backup in (*(each for each, _ in chosen.values()), *candidates):
            ids = [disk.disk_id for disk in backup.disks]
            if disk_id in ids:
                chosen[disk_id] = backup, ids.index(disk_id)
                break
    return chosen
