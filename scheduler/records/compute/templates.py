"""What an image that came from an exported VM has beside its root disk."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from scheduler.records.types import ImageRecord

_SWITCHES: Final = """
acpi acpi_s3 acpi_s4 acpi_laptop_slate apic nx pae hpet vtpm viridian viridian_reference_tsc viridian_time_ref_count
viridian_apic_assist viridian_crash_ctl viridian_stimer viridian_hcall_remote_tlb_flush
"""
_PLATFORM: Final = {
    **dict.fromkeys(_SWITCHES.split(), "(?i)true|false|1|0"),
    "vga": "std|cirrus",
    "videoram": "[1-9][0-9]{0,2}",
    "device_id": "[0-9a-fA-F]{1,4}",
    "timeoffset": "-?[0-9]{1,10}",
    "cores-per-socket": "[1-9][0-9]{0,2}",
}
"""The keys of `platform` that a file may set, and their values. Others, such as `hvm_serial`, reach into the host."""
_NVRAM: Final = {"EFI-variables": r"[A-Za-z0-9+/=\r\n]+"}
"""Other keys, such as `EFI-variables-backend`, become arguments of a process on the host (xenopsd, `service.ml`)."""


@dataclass(frozen=True, slots=True)
class DataDisk:
    """A further disk: a dynamic VHD of `size_bytes` in the object store."""

    object_name: str
    size_bytes: int
    disk_bytes: int


@dataclass(frozen=True, slots=True)
class Template:
    """`platform` is the VM's virtual hardware, `nvram` its UEFI variables with the boot entries."""

    platform: Mapping[str, str] = field(default_factory=dict)
    nvram: Mapping[str, str] = field(default_factory=dict, repr=False)
    data_disks: tuple[DataDisk, ...] = ()
    has_vendor_device: bool = False

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Template:
        """The reverse of `dataclasses.asdict`; empty for a plain image."""
        disks = tuple(DataDisk(**each) for each in values.get("data_disks", ()))
        return cls(values.get("platform", {}), values.get("nvram", {}), disks, values.get("has_vendor_device") is True)

    def restricted(self) -> Template:
        """Return the template with only the settings that concern the guest alone.

        Whoever made the file chose them, so they are not trusted.
        """
        return replace(self, platform=_allowed(self.platform, _PLATFORM), nvram=_allowed(self.nvram, _NVRAM))


def _allowed(values: Mapping[str, str], patterns: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in values.items() if key in patterns and re.fullmatch(patterns[key], value)}


def data_images(image: ImageRecord) -> list[ImageRecord]:
    """An image's further disks, each as an image of its own, with an id of its own."""
    return [
        replace(
            image,
            id=f"{image.id}-{number}",
            name=f"{image.name} disk {number}",
            object_name=disk.object_name,
            size_bytes=disk.size_bytes,
            disk_bytes=disk.disk_bytes,
            template={},
        )
        for number, disk in enumerate(Template.from_json(image.template).data_disks, 1)
    ]
