"""Calls about which storage a host has. See `scheduler.libvirt.definitions`."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class ProbeStorage(Call[str]):
    """The uuid that is written on a storage, as this host reads it with these settings. Keeps nothing. Raises Refused."""

    changes = False

    definition: Definition
    is_first: bool = False
    """This host prepares storage that has no uuid yet, and leaves a sign for the others to find."""
    repair: bool = False


@dataclass(frozen=True)
class KeepDefinitions(Call[None]):
    """Keep those that are newer than the host's own, and open or close their storage."""

    definitions: tuple[Definition, ...]


@dataclass(frozen=True)
class ReadDefinitions(Call[tuple[Definition, ...]]):
    """All that the host keeps, with their secrets."""

    changes = False


@dataclass(frozen=True)
class PrepareDrive(Call[None]):
    """Label an empty drive as the storage `sr`, unless it has that label. Raises Refused if the drive is unfit."""

    sr: str
    path: str = ""
    """Empty: the path of that storage, which the host has already."""
    needed_bytes: int = 0
    allows_folder: bool = False
    only_checks: bool = False
