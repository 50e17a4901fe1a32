"""A virtual machine as its export describes it, in terms that all formats share."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ringstead_common.control_characters import replace_unprintable
from scheduler.images.formats import BadFile as BadFile
from scheduler.images.formats import damaged as damaged

UEFI_VARIABLES: Final = "efidisk0"
TPM_STATE: Final = "tpmstate0"
"""The keys of two small disks that the host keeps as firmware state."""
UNCHECKED: Final = "not checked: "
"""Begins a note about a check that can't run."""
DEVICES_MAX: Final = 256
_TEXT_CHARACTERS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Disk:
    """`key` names its data in the file. `bus` is virtio, sata, ide, a SCSI model of ours, or the source's own word."""

    key: str
    label: str
    size_bytes: int
    bus: str


@dataclass(frozen=True, slots=True)
class Nic:
    """`network` is the source's name for it. `mac` is empty if the export left it out."""

    network: str
    mac: str
    model: str


@dataclass(frozen=True, slots=True)
class Machine:
    """The guest boots from the first of `disks`. `notes` say what is not carried over, or not checked."""

    name: str
    source: str
    vcpus: int
    memory_mib: int
    firmware: str
    """A value of `Firmware`."""
    disks: tuple[Disk, ...]
    nics: tuple[Nic, ...] = ()
    is_windows: bool = False
    has_tpm: bool = False
    is_q35: bool = False
    firmware_state: tuple[str, ...] = ()
    """Which of UEFI_VARIABLES and TPM_STATE the file has."""
    notes: tuple[str, ...] = ()
    fingerprint: str = ""
    """A hash of the file's beginning, by which a repeated import is recognized."""
    is_old_windows: bool = False
    """Windows 2000, XP or Server 2003."""

    @property
    def networks(self) -> tuple[str, ...]:
        """The source's networks, in the order of their first NICs."""
        return tuple(dict.fromkeys(nic.network for nic in self.nics))

    @property
    def server_name(self) -> str:
        """The machine's name, changed as far as a server's name needs it."""
        return self.name.replace("/", "-")[:63].strip("- ") or "imported"


def sorted_notes(notes: Iterable[str]) -> dict[str, list[str]]:
    """Put notes under their headings."""
    found: dict[str, list[str]] = {}
    for note in notes:
        heading = "Not checked" if note.startswith(UNCHECKED) else "Not carried over"
        found.setdefault(heading, []).append(note.removeprefix(UNCHECKED))
    return found


def printable(text: str) -> str:
    """Return text from a file, on one short line and without control characters."""
    line = " ".join(text.split())[:_TEXT_CHARACTERS_MAX]
    return replace_unprintable(line, "?")


def number(text: str, what: str) -> int:
    """A whole number that is not negative. Raises BadFile."""
    if not re.fullmatch(r"[0-9]{1,19}", text.strip()):
        raise BadFile(f"{what} is {printable(text)!r}, which is not a number")
    return int(text)


def mac_address(text: str) -> str:
    """Return a MAC address in lower case and with colons. Empty for anything else, and for the zeros that templates have."""
    digits = re.sub(r"[:-]", "", text.lower())
    return bytes.fromhex(digits).hex(":") if re.fullmatch(r"[0-9a-f]{12}", digits) and int(digits, 16) else ""
