"""Whether the drive of a storage directory may be replaced, and how far that is. Pure.

Problem: a new drive is empty. If the next one is pulled before it has been filled, a disk has one copy left. And a disk
service can call a copy current for some seconds after its drive has gone.

Idea: nothing records a replacement. A drive at the same path gets the storage's label, and its copies are repaired like any
that are behind. A drive at another path becomes a storage that takes over the tags, and the copies follow those. Its uuid
comes from the old one's and the path, so a repeated request finds what an interrupted one has left.

Rejected: labelling any empty directory unasked. One that is not mounted looks the same.

Invariant: a copy counts as current only if its host answers, and that host's agent has just read the directory's label.
"""

from __future__ import annotations

import itertools
import uuid
from collections.abc import Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from scheduler.drivers.hypervisor import Gone, Unreachable, WrongState
from scheduler.drivers.replication import RING, RING_SR, CopyFacts, CopyState, Replication
from scheduler.drivers.storage import DriveChange, DriveProgress, StorageKind, StorageSpec
from scheduler.errors import RequestError
from scheduler.libvirt.definitions import in_use
from scheduler.libvirt.view import View
from scheduler.placement.copies import MAJORITY
from scheduler.pools.safety.words import listed
from scheduler.records.disk_ids import cached_image


def host_of_directory(view: View, sr: str) -> str:
    """Return the uuid of the host that has this directory. Raises Gone, RequestError and Unreachable."""
    if sr not in view.srs:
        raise Gone(f"the pool has no storage {sr}")
    name = view.srs[sr].facts.name
    if view.srs[sr].facts.shared:
        raise RequestError(
            f"storage {name} is not a directory of one host; `ringstead volume storage list` shows those"
        )
    owners = [host for host, seen in view.hosts.items() if any(each.facts.uuid == sr for each in seen.report.srs)]
    host = max(owners, key=view.is_live)
    if not view.is_live(host):
        raise Unreachable(f"host {view.hosts[host].report.host.name}, which has storage {name}, does not answer")
    return host


def successor(sr: str, path: str) -> str:
    """Return the uuid of the storage on the new drive. Without a path, that is the same storage."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"{sr}:{PurePosixPath(path)}")) if path else sr


def successor_spec(view: View, sr: str, host: str, change: DriveChange) -> StorageSpec:
    """Describe the storage at the new path, with the old one's tags. Raises WrongState if its name is taken."""
    added = in_use(view.definitions)
    tags = set(added[sr].spec.tags) if sr in added else set()
    if sr in view.stores:
        tags.add(RING)
    if (begun := added.get(successor(sr, change.path))) is not None:
        return replace(begun.spec, tags=tuple(sorted(tags.union(begun.spec.tags))))
    taken = {each.facts.name for each in view.srs.values()}
    if change.name in taken:
        raise WrongState(f"there is a storage {change.name} already")
    numbered = (f"{view.srs[sr].facts.name}-{number}" for number in itertools.count(2))
    name = change.name or next(each for each in numbered if each not in taken)
    host_name = view.hosts[host].report.host.name
    return StorageSpec(name, StorageKind.DIRECTORY, (host_name,), tuple(sorted(tags)), str(PurePosixPath(change.path)))


def is_usable(view: View, sr: str) -> bool:
    """Tell whether a host that answers could use the storage at its last report."""
    return any(map(view.is_live, view.reach.get(sr, ())))


def require_no_local_disks(view: View, sr: str) -> None:
    """Raise WrongState if the directory has disks that exist nowhere else, or had them when it was last read."""
    names = {disk.name for disk in view.srs[sr].disks if not cached_image(disk.disk_id)}
    names = names or {each.vm.name for each in view.records if any(slot.sr == sr for slot in each.vm.slots)}
    if names:
        raise WrongState(
            f"storage {view.srs[sr].facts.name} has local disks ({listed(sorted(names))}); "
            "move or delete them first, or give them up with --abandon-local-disks"
        )


def require_copies_elsewhere(view: View, sr: str) -> None:
    """Raise WrongState unless each ring disk with a copy in the directory has two current ones in others."""
    for name, disk in _ring_disks(view, {sr}):
        others = [copy for copy in disk.copies if copy.sr != sr]
        lacking = [copy for copy in others if not _is_current(view, copy)]
        if len(others) - len(lacking) < MAJORITY:
            remedy = "wait for its repair" if _is_being_repaired(view, lacking[0]) else "see `ringstead status`"
            raise WrongState(
                f"disk {name} needs the old drive of {view.srs[sr].facts.name}, because "
                f"{_trouble(view, lacking[0])}; keep or put back that drive, and {remedy}"
            )
    # The list stays incomplete until such a directory answers again, and a host's own cannot be removed.
    is_given_up = sr not in view.stores and not is_usable(view, sr)
    if not is_given_up and (unknown := _why_unknown(view)):
        raise WrongState(f"the old drive of {view.srs[sr].facts.name} may be needed: {unknown}; see `ringstead status`")


def copied_bytes(view: View, sr: str) -> int:
    """Return the space that the directory's copies take on a new drive."""
    disks = _ring_disks(view, {sr})
    return sum(max(copy.used_bytes for copy in disk.copies) for _, disk in disks)


def drive_progress(view: View, sr: str, path: str, obstacles: Mapping[str, str]) -> DriveProgress:
    """Tell how far the new drive is filled. `obstacles` says by group why a copy cannot move. Raises Gone."""
    new = successor(sr, path)
    if not {sr, new} <= view.srs.keys():
        raise Gone("the storage has been removed")
    leaving = sr if path else ""
    disks = _ring_disks(view, {sr, new})
    waiting = [(name, disk) for name, disk in disks if not _is_settled(view, disk, leaving)]
    problems = [_why_unknown(view)]
    if not is_usable(view, new):
        problems.append(f"storage {view.srs[new].facts.name}: {view.srs[new].problem or 'its host does not answer'}")
    if leaving in view.stores:
        problems.append(f"storage {view.srs[sr].facts.name} takes copies again, because tags have changed")
    for name, disk in waiting:
        if obstacle := _obstacle(view, disk, leaving, obstacles):
            problems.append(f"disk {name}: {obstacle}")
    done_count = len(disks) - len(waiting)
    shares = done_count + sum(_share_done(disk) for _, disk in waiting)
    return DriveProgress(
        old=view.srs[sr].facts.name,
        new=view.srs[new].facts.name,
        is_own=sr not in in_use(view.definitions),
        disk_count=len(disks),
        done_count=done_count,
        progress=shares / len(disks) if disks else 1.0,
        obstacle=next(filter(None, problems), ""),
    )


def _ring_disks(view: View, stores: set[str]) -> list[tuple[str, Replication]]:
    """List the sets of copies that use one of these directories, each with the name of its disk."""
    found: dict[str, tuple[str, Replication]] = {}
    for disk in sorted(view.copies, key=lambda disk: (bool(disk.snapshot_of), disk.name)):
        if disk.replication and stores.intersection(disk.replication.stores):
            found.setdefault(disk.replication.group, (disk.name, disk.replication))
    return list(found.values())


def _why_unknown(view: View) -> str:
    if RING_SR in view.srs and not view.lists_ring:
        return "no host can list all disks on the ring"
    return ""


def _is_current(view: View, copy: CopyFacts) -> bool:
    return copy.state is CopyState.CURRENT and is_usable(view, copy.sr)


def _is_being_repaired(view: View, copy: CopyFacts) -> bool:
    return copy.state is CopyState.BEHIND and is_usable(view, copy.sr) and not copy.problem


def _is_settled(view: View, disk: Replication, leaving: str) -> bool:
    return leaving not in disk.stores and all(_is_current(view, copy) for copy in disk.copies)


def _share_done(disk: Replication) -> float:
    return max(copy.progress or 0.0 for copy in (*disk.copies, disk.incoming) if copy)


def _obstacle(view: View, disk: Replication, leaving: str, obstacles: Mapping[str, str]) -> str:
    for copy in filter(None, (*disk.copies, disk.incoming if leaving else None)):
        if copy.sr != leaving and not _is_current(view, copy) and not _is_being_repaired(view, copy):
            return _trouble(view, copy)
    return obstacles.get(disk.group, "") if leaving in disk.stores else ""


def _trouble(view: View, copy: CopyFacts) -> str:
    where = f"its copy in {view.srs[copy.sr].facts.name}" if copy.sr in view.srs else "one of its copies"
    if copy.state is CopyState.AWAY or not is_usable(view, copy.sr):
        return f"{where} is away"
    state = "has failed" if copy.state is CopyState.FAILED else "is behind"
    return f"{where} {state} ({copy.problem})" if copy.problem else f"{where} {state}"
