"""What a plan wants of the hosts and their storage, and what it lacks."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.networks.ports import NewNic


@dataclass(frozen=True, slots=True)
class Need:
    """A server if it has a flavor, and otherwise the one volume in `block_devices`.

    It has no name, so that equal needs are checked once. The other fields are those of `NewServer`.

    server          the existing server that gets this flavor, and is rebuilt if there is an image
    block_devices   a lone volume that exists grows to the size given
    planned_root    the server boots from a volume that is another need, or from something that is not known yet
    planned_group   a key for a server group that does not exist yet, and has this `policy`
    """

    flavor: str = ""
    image: str = ""
    zone: str = ""
    block_devices: tuple[BlockDevice, ...] = ()
    cards: tuple[NewNic, ...] = ()
    security_groups: tuple[str, ...] = ()
    group: str = ""
    storage: str = ""
    same_host_as: tuple[str, ...] = ()
    different_host_from: tuple[str, ...] = ()
    server: str = ""
    planned_root: bool = False
    planned_group: str = ""
    policy: str = ""
    disk_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Shortage:
    """One cause, in a sentence that names no host. It is about a counted `quota`, or else begins at the need `index`."""

    text: str
    index: int = 0
    quota: str = ""
    is_quota: bool = False
    """Whether the cause is any quota, counted or claimed, and not the room on the hosts."""
