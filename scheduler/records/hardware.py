"""A server's virtual hardware, as options and image properties choose it. Pure.

Problem: Windows, and guests from other hypervisors, need other devices than a cloud image does.

Idea: one value goes from the request to the host's record. It uses Nova's words, so images from OpenStack work unchanged.
An empty field is not chosen, and the empty value is the hardware that servers have always had.

Rejected: a bus for each disk. Guests order their disks by controller, so mixed buses would reorder them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

CHOICES: Final = {
    "os_type": ("linux", "windows"),
    "disk_bus": ("virtio", "scsi", "sata", "ide"),
    "scsi_model": ("virtio-scsi", "lsilogic", "vmpvscsi"),
    "nic_model": ("virtio", "e1000", "e1000e", "vmxnet3", "rtl8139"),
    "cpu_mode": ("common", "host"),
}
"""The default comes first."""
PROPERTIES: Final = {
    "os_type": "os_type",
    "disk_bus": "hw_disk_bus",
    "scsi_model": "hw_scsi_model",
    "nic_model": "hw_vif_model",
    "machine_type": "hw_machine_type",
    "tpm": "hw_tpm_version",
    "multiqueue": "hw_vif_multiqueue_enabled",
    "cpu_mode": "hw_cpu_mode",
}
CHIPSETS: Final = ("pc", "q35")
VERSIONED_MACHINE: Final = re.compile(r"pc-(i440fx|q35)-[a-z0-9][a-z0-9.-]{0,30}")
_SWITCHES: Final = {
    "tpm": {"2.0": True, "none": False},
    "multiqueue": {"true": True, "false": False, "yes": True, "no": False, "1": True, "0": False},
}


@dataclass(frozen=True, slots=True)
class VirtualHardware:
    """See CHOICES. Records may hold a later release's words, so only requests are checked, with `conflict`."""

    os_type: str = ""
    disk_bus: str = ""
    scsi_model: str = ""
    nic_model: str = ""
    machine_type: str = ""
    """One of CHIPSETS, or a version of one."""
    tpm: bool | None = None
    multiqueue: bool | None = None
    """Whether virtio NICs have a queue for each vCPU."""
    cpu_mode: str = ""
    """See `scheduler.drivers.cpus`. Empty: as its host's `cpu_model` says."""

    @classmethod
    def named(cls, properties: Mapping[str, str]) -> VirtualHardware:
        """What an image's properties ask for. Unknown values are ignored, as they were before they had a meaning."""
        found: dict[str, Any] = {}
        for name, key in PROPERTIES.items():
            word = properties.get(key, "").lower()
            if name in _SWITCHES:
                found[name] = _SWITCHES[name].get(word)
            elif _is_known(name, word):
                found[name] = word
        return cls(**found)

    def chosen(self) -> dict[str, Any]:
        """The fields that are not empty."""
        return {name: value for name, value in asdict(self).items() if value not in ("", None)}

    def properties(self) -> dict[str, str]:
        return {
            PROPERTIES[name]: next((word for word, on in _SWITCHES.get(name, {}).items() if on is value), value)
            for name, value in self.chosen().items()
        }

    def over(self, other: VirtualHardware) -> VirtualHardware:
        """This one, with its empty fields taken from the other."""
        return replace(other, **self.chosen())

    @property
    def is_windows(self) -> bool:
        """Whether it has Hyper-V enlightenments, a local-time clock and two CD drives."""
        return self.os_type == "windows"

    @property
    def has_tpm(self) -> bool:
        """Whether it has a TPM 2.0."""
        return self.is_windows if self.tpm is None else self.tpm

    @property
    def bus(self) -> str:
        return self.disk_bus or "virtio"

    @property
    def is_plain(self) -> bool:
        """Whether it asks for nothing, so that any host provides it."""
        return self is PLAIN or self.chosen().items() <= {("os_type", "linux"), ("tpm", False)}

    def unversioned(self) -> VirtualHardware:
        """Return the hardware with only the chipset of its machine type. Images and backups outlive QEMU's versions."""
        return replace(self, machine_type=self.machine_type and chipset_of(self.machine_type))

    def summary(self) -> str:
        """What differs from plain hardware, for people."""
        model = f" ({self.scsi_model})" if self.bus == "scsi" and self.scsi_model else ""
        parts = (
            "Windows" if self.is_windows else "",
            self.disk_bus and f"{self.disk_bus} disks{model}",
            self.nic_model and f"{self.nic_model} NICs",
            "TPM 2.0" if self.has_tpm else "",
            "no multiqueue" if self.multiqueue is False else "",
            {"common": "the common CPU", "host": "its host's CPU"}.get(self.cpu_mode, ""),
        )
        return ", ".join(filter(None, parts))

    @property
    def is_usual(self) -> bool:
        """Whether it names only what QEMU hosts of every release give a server."""
        usual = {("os_type", "linux"), ("tpm", False), ("disk_bus", "virtio"), ("nic_model", "virtio")}
        return replace(self, scsi_model="").chosen().items() <= usual | {("machine_type", "pc")}

    def chipset(self, firmware: str) -> str:
        """Returns one of CHIPSETS."""
        return "q35" if firmware == "uefi-secure" else chipset_of(self.machine_type)

    def conflict(self, firmware: str) -> str:
        """Why no server can have it with this `Firmware`, and what to do. Empty if one can."""
        for name, value in self.chosen().items():
            if name not in _SWITCHES and not _is_known(name, value):
                known = ", ".join(CHOICES.get(name, (*CHIPSETS, "or a version such as pc-q35-7.2")))
                return f"{value[:40]!r} is no {name.replace('_', ' ')}; choose {known}"
        if self.machine_type and chipset_of(self.machine_type) != self.chipset(firmware):
            return "secure boot needs the machine type q35; choose that, or other firmware"
        if self.bus == "ide" and self.chipset(firmware) == "q35":
            return "the machine type q35, which secure boot needs too, has no IDE; choose the disk bus sata"
        if self.bus == "scsi" and self.scsi_model not in ("", "virtio-scsi") and firmware.startswith("uefi"):
            return f"UEFI cannot boot from the SCSI model {self.scsi_model}; choose virtio-scsi, or the disk bus sata"
        return ""


PLAIN: Final = VirtualHardware()


def chipset_of(machine_type: str) -> str:
    """Returns one of CHIPSETS."""
    return "q35" if "q35" in machine_type else "pc"


def _is_known(name: str, word: str) -> bool:
    return word in CHOICES[name] if name in CHOICES else word in CHIPSETS or bool(VERSIONED_MACHINE.fullmatch(word))
