"""Which machine an installer runs on, as far as its own words tell. Pure.

Anybody on the boot network can say these words, so they never suffice for a join token.

Hardware is not as unique as it should be: boards share a placeholder UUID, and the USB NICs of BMCs share a MAC. So only
the NIC that calls counts by itself. Other matches also need a disk that the machine is known to have.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from typing import Any, Final, TypeVar

from ringstead_common.control_characters import replace_unprintable
from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import Inventory
from scheduler.records.infrastructure.machines import MachineRecord

T = TypeVar("T")

TEXT_CHARACTERS_MAX: Final = 400
ITEMS_MAX: Final = 256
"""Of disks, of NICs, and of the signatures on one disk."""
_MAC: Final = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
_PLACEHOLDERS: Final = (0, 2**128 - 1, 0x03000200_0400_0500_0006_000700080009, 0x00020003_0004_0005_0006_000700080009)


def check_mac(text: str) -> str:
    """Return a MAC in lower case, with colons. It may be written with dashes or dots, or without. Raises RequestError."""
    digits = re.sub(r"[:.-]", "", text.strip().lower())
    mac = ":".join(digits[at : at + 2] for at in range(0, len(digits), 2))
    if not is_mac(mac):
        raise RequestError(f"{short(text)!r} is not a MAC address; write it like 52:54:00:12:34:56")
    return mac


def is_mac(text: str) -> bool:
    """Tell whether this is a MAC in lower case with colons, and not all zeros."""
    return bool(_MAC.fullmatch(text)) and text != "00:00:00:00:00:00"


def same_uuid(one: str, other: str) -> bool:
    """Tell whether two SMBIOS UUIDs name the same machine. A placeholder, or a text that is no UUID, names none.

    Firmware and BMCs disagree on the byte order of the first three fields, so both orders match.
    """
    with suppress(ValueError):
        first = uuid.UUID(one)
        second = uuid.UUID(other)
        return first.int not in _PLACEHOLDERS and first.bytes in (second.bytes, second.bytes_le)
    return False


def has_its_disks(machine: MachineRecord, inventory: Inventory) -> bool:
    """Tell whether the inventory has one of the machine's known disks. True if none is known."""
    last = machine.hardware.inventory or Inventory()
    known = {disk.serial for disk in last.disks if disk.serial}
    return not known or any(disk.serial in known for disk in inventory.disks)


def owner_of(inventory: Inventory, machines: Sequence[MachineRecord], macs: Mapping[str, str]) -> str:
    """Return the id of the machine that an inventory is from; empty if none or several fit.

    `macs` has the id of each known MAC's machine.
    """
    if inventory.boot_mac in macs:
        return macs[inventory.boot_mac]
    by_mac = {macs.get(nic.mac) for nic in inventory.nics}
    fitting = [each for each in machines if same_uuid(each.system_uuid, inventory.uuid)]
    fitting = fitting or [each for each in machines if each.id in by_mac]
    ids = [each.id for each in fitting if has_its_disks(each, inventory)]
    return ids[0] if len(ids) == 1 else ""


def bounded(value: T) -> T:
    """Return a value of the protocol cut down to short, printable texts, short lists, and numbers that JSON can hold."""
    made: Any = value
    if type(made) is str:
        made = replace_unprintable(made[:TEXT_CHARACTERS_MAX], " ").strip()
    elif type(made) is int:
        made = min(max(made, 0), 2**53)
    elif isinstance(value, tuple):
        made = tuple(map(bounded, value[:ITEMS_MAX]))
    elif is_dataclass(value) and not isinstance(value, type):
        parts = {each.name: bounded(getattr(value, each.name)) for each in fields(value)}
        made = replace(value, **parts)
    result: T = made
    return result
