"""Recognizing the disks of a node whose system was reinstalled.

Problem: a device does not know its cluster, and two clusters give their devices the same names. A foreign device under our
name would count as a full copy, and spread its objects.

Idea: the name says which of the node's disks it claims to be, and the uuid proves that. Every node's replicator remembers
the uuids that it has seen under each name (`replicator.memory`). A device that no ring has used yet is empty, and needs no
proof.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from ringstead.errors import RingsteadError, UsageError
from ringstead.node.record import Member
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import read_filling, read_identity
from storage_node.errors import DeviceDamaged, NotADevice
from storage_node.wire.remembered import FIRST


@dataclass(frozen=True)
class KeptDisk:
    """A device, as the joining machine finds it at `path`. `is_new`: it was never compared with other devices."""

    path: str
    name: str
    uuid: bytes
    is_new: bool


def holds_device(path: Path) -> bool:
    return (path / "device.json").is_file()


def read_kept(path: Path) -> KeptDisk:
    """Read the identity of the device on a disk that a reinstalled node keeps. Raises UsageError, OSError."""
    try:
        identity = read_identity(RealDisk(), str(path))
    except (NotADevice, DeviceDamaged) as error:
        raise UsageError(str(error)) from error
    return KeptDisk(str(path), identity.name, identity.uuid, read_filling(RealDisk(), str(path)).startswith(FIRST))


def check_kept(member: Member, disks: Sequence[KeptDisk], seen: Callable[[int], Sequence[bytes]]) -> None:
    """Raise RingsteadError unless all these disks are the member's own.

    `seen` gives the uuids under a device id, the latest last.
    """
    ids = {disk.name: disk.id for disk in member.disks}
    for index, disk in enumerate(disks):
        if disk.name not in ids:
            raise RingsteadError(
                f"{disk.path} holds the device {disk.name}, which is no disk of {member}; leave it out"
            )
        if twin := next((other for other in disks[:index] if other.name == disk.name), None):
            raise RingsteadError(f"{twin.path} and {disk.path} both hold a device {disk.name}; leave the wrong one out")
        uuids = seen(ids[disk.name])
        if uuids and disk.uuid != uuids[-1]:
            whose = "was replaced since" if disk.uuid in uuids else "belongs to another cluster"
            raise RingsteadError(f"the device {disk.name} at {disk.path} {whose}; leave it out")
        if not uuids and not disk.is_new:
            raise RingsteadError(
                f"the token's node has no record of the device {disk.name} at {disk.path}; if it is this cluster's, try "
                "again in a minute, or with a token from an older node"
            )
