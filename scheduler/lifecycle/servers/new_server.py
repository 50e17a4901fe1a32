"""What a new server is asked with. Commands and APIs build these values, and `creation_operations` checks them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.server_notes import ServerNotes
from scheduler.networks import ports
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import Firmware


@dataclass(frozen=True, slots=True)
class BlockDevice:
    """A volume of a new server: the existing `volume`, or a new one from an `image`, from a volume's `snapshot` (an id), or
    empty. `size_bytes` 0 is the size of the source. With `boot` it is the first disk."""

    volume: str = ""
    image: str = ""
    snapshot: str = ""
    size_bytes: int = 0
    type: str = ""
    boot: bool = False
    delete_with_server: bool = False
    tag: str = field(default="", kw_only=True)
    """See `scheduler.first_boot.devices`."""
    id: str = field(default="", kw_only=True)
    """The id of a new volume. Only a database instance chooses one."""
    device_alias: str = field(default="", kw_only=True)
    """See `VolumeRecord`."""
    display_name: str | None = field(default=None, kw_only=True)
    """The name of a new volume. None: it is named after the server."""
    metadata: Mapping[str, str] = field(default_factory=dict, kw_only=True, hash=False)
    """The metadata of a new volume."""


def is_root_device(name: str) -> bool:
    """Whether a device of the older `block_device_mapping` is the boot disk."""
    return re.fullmatch(r"(/dev/)?[a-z]{1,2}da", name) is not None  # the first disk of any bus


class DefaultNetwork(StrEnum):
    """The network of a server that names none. A member's server never gets one on a pool's own network."""

    POOL = "pool"
    """The pool's first network; for a member, as `PROJECT`."""
    PROJECT = "project"
    """The project's only network, else the only shared one, else the pool's first."""


@dataclass(frozen=True)
class NewServer:
    """What a server is asked with; names or ids where something is referred to."""

    name: str
    project: str
    flavor: str
    image: str = ""
    template: str = ""
    zone: str = ""
    group: str = ""
    network: str = ""
    volumes: Sequence[str] = ()
    disk_bytes: int = 0
    """0: the flavor's, or the image's if that is larger."""
    same_host_as: Sequence[str] = ()
    different_host_from: Sequence[str] = ()
    required_traits: Sequence[str] = ()
    forbidden_traits: Sequence[str] = ()
    stopped: bool = False
    storage: str = ""
    """`local`, `shared` or `ring`: its disks and new volumes lie on that kind only. Empty: the cluster's default."""
    id: str = ""
    """The id that it is to have, by which a request that is repeated is known again; empty for a new one."""
    first_boot: FirstBoot = field(default_factory=FirstBoot)
    firmware: Firmware = Firmware.DEFAULT
    labels: Labels = field(default_factory=Labels)
    cards: Sequence[ports.NewNic] = ()
    """NICs on managed networks, after the one on `network`. Alone, `network` may also name a pool's own network."""
    security_groups: Sequence[str] = ()
    boot_volume: str = ""
    """A volume that is its first disk, instead of an image or a template."""
    block_devices: Sequence[BlockDevice] = ()
    """Further volumes, attached in this order."""
    description: str = ""
    any_name: bool = False
    """A name that is taken or not valid becomes its display name."""
    host: str = ""
    """The only host that it may be built on."""
    no_network: bool = False
    """It gets no NIC but those that it names."""
    default_network: DefaultNetwork = DefaultNetwork.POOL
    no_security_group: bool = False
    """Its new NICs are not even in the project's default group."""
    config_drive: bool = False
    """It gets a config drive, with a host name after `name`, also if there is nothing else to tell it."""
    root_tag: str = field(default="", kw_only=True)
    """The device tag of its own root disk."""
    notes: ServerNotes = field(default_factory=ServerNotes)
    hardware: VirtualHardware = field(default=PLAIN, kw_only=True)
    """It outranks the image's properties."""
    drivers_iso: str = field(default="", kw_only=True)
    """An image for its second CD drive."""
    spread_key: str = field(default="", kw_only=True)
    """Without `group`, the project's servers with the same key are spread over zones, and then over hosts."""
    replaces: str = field(default="", kw_only=True)
    """The id of a server that is about to be deleted, so that a soft policy does not count it."""

    @property
    def all_volumes(self) -> Sequence[str]:
        return (self.boot_volume, *self.volumes) if self.boot_volume else self.volumes
