"""The settings in a Proxmox backup as a `Machine`. Pure: the volumes and paths that they name are never opened.

Source: Proxmox's qemu-server, whose defaults apply to what the settings leave out.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final, TypeAlias

from scheduler.server_import.machine import (
    TPM_STATE,
    UEFI_VARIABLES,
    BadFile,
    Disk,
    Machine,
    Nic,
    mac_address,
    number,
    printable,
)

_DRIVE: Final = re.compile(r"(ide|scsi|virtio|sata)[0-9]{1,2}")
_BUSES: Final = ("ide", "scsi", "virtio", "sata")
"""In the order in which Proxmox looks for a boot disk."""
_SCSI_MODELS: Final = {
    "lsi": "lsilogic",
    "lsi53c810": "lsilogic",
    "pvscsi": "vmpvscsi",
    "virtio-scsi-pci": "virtio-scsi",
    "virtio-scsi-single": "virtio-scsi",
}
_NIC_MODEL: Final = re.compile(r"virtio|e1000.*|vmxnet3|rtl8139|pcnet|ne2k_.*|i8255.*")
_STATE_BYTES_MAX: Final = 1 << 30
_CARRIED: Final = re.compile(
    r"name|memory|cores|sockets|vcpus|bios|boot|bootdisk|ostype|machine|scsihw|agent|tablet|meta|digest|parent|lock|serial0"
    rf"|net[0-9]+|{_DRIVE.pattern}|{UEFI_VARIABLES}|{TPM_STATE}"
)
_DEVICES: Final = {"hostpci": "PCI device", "usb": "USB device", "virtiofs": "shared folder", "audio": "sound card"}

_Settings: TypeAlias = Mapping[str, Mapping[str, str]]
"""Each setting's properties. The one without a name has the key ""."""


def machine_of(files: Mapping[str, str], sizes: Mapping[str, int]) -> Machine:
    """Describe a machine from the backup's configuration files, and the sizes of its drives by name. Raises BadFile."""
    if "qemu-server.conf" not in files:
        raise BadFile("the backup has no qemu-server.conf; make it with vzdump")
    settings = _parse(files["qemu-server.conf"])

    def value(key: str, default: str = "", name: str = "") -> str:
        found = settings.get(key, {})
        return found.get(name) or found.get("") or default

    if value("arch", "x86_64") != "x86_64":
        raise BadFile(f"the VM is for {printable(value('arch'))}, and servers are x86-64")
    variables = settings.get(UEFI_VARIABLES, {})
    is_uefi, has_tpm = value("bios") == "ovmf", settings.get(TPM_STATE, {}).get("version") == "v2.0"
    usable = {UEFI_VARIABLES: is_uefi and variables.get("efitype") == "4m", TPM_STATE: has_tpm}
    state = tuple(key for key in usable if usable[key] and 0 < sizes.get(key, 0) <= _STATE_BYTES_MAX)
    is_secure = usable[UEFI_VARIABLES] and variables.get("pre-enrolled-keys") == "1"
    cores = number(value("cores", "1"), "cores") * number(value("sockets", "1"), "sockets")
    notes = list(_notes(settings, sizes))
    if is_uefi and UEFI_VARIABLES not in state:
        notes.append(r"UEFI variables without efitype=4m: the guest must boot from \EFI\BOOT\BOOTX64.EFI")
    if TPM_STATE in settings and TPM_STATE not in state:
        notes.append("the TPM's state: have BitLocker's recovery key at hand")
    machine, boot_order = value("machine", name="type"), [*value("boot", name="order").split(";"), value("bootdisk")]
    if is_secure and "q35" not in machine:
        notes.append("the chipset i440fx: secure boot needs q35")
    elif "." in machine:
        notes.append(f"the version of the machine type {printable(machine)}")
    if any(_DRIVE.fullmatch(key) for key in boot_order) and sizes.keys().isdisjoint(boot_order):
        notes.append("the boot drive: it is not in the backup, so the server may not boot")
    if "qemu-server.fw" in files:
        notes.append("firewall rules: use security groups")
    return Machine(
        printable(value("name")),
        "Proxmox",
        number(value("vcpus", "0"), "vcpus") or cores,
        number(value("memory", "512", "current"), "memory"),
        "uefi-secure" if is_secure else "uefi" if is_uefi else "bios",
        _disks(sizes, boot_order, value("scsihw", "lsi")),
        tuple(_nic(settings[f"net{index}"]) for index in range(32) if f"net{index}" in settings),
        is_windows=value("ostype").startswith("w"),
        has_tpm=has_tpm,
        is_q35="q35" in machine,
        firmware_state=state,
        notes=tuple(notes),
        is_old_windows=value("ostype") in ("w2k", "wxp", "w2k3"),
    )


def _parse(text: str) -> _Settings:
    """Parse the present settings of qemu-server.conf.

    Sections, which hold snapshots and pending changes, follow the present settings.
    """
    present = re.split(r"(?m)^\[", text, maxsplit=1)[0]
    return {
        key: {name.strip(): value.strip() for name, _, value in (part.rpartition("=") for part in line.split(","))}
        for key, line in re.findall(r"(?m)^([a-z][a-z0-9_-]{0,30}):(.*)$", present)
    }


def _disks(sizes: Mapping[str, int], boot_order: list[str], scsi_model: str) -> tuple[Disk, ...]:
    buses = {key: match[1] for key in sizes if (match := _DRIVE.fullmatch(key))}
    first = next((key for key in boot_order if key in buses), "")
    scsi = _SCSI_MODELS.get(scsi_model, printable(scsi_model))

    def place(key: str) -> tuple[int, ...]:
        bus = buses[key]
        return key != first, bus != buses.get(first), _BUSES.index(bus), int(key.removeprefix(bus))

    return tuple(Disk(key, key, sizes[key], buses[key].replace("scsi", scsi)) for key in sorted(buses, key=place))


def _nic(found: Mapping[str, str]) -> Nic:
    model = found.get("model") or found.get("") or next(filter(_NIC_MODEL.fullmatch, found), "")
    network = found.get("bridge", "NAT") + (f".{found['tag']}" if "tag" in found else "")
    mac = mac_address(found.get("macaddr") or found.get(model, ""))
    return Nic(printable(network), mac, printable(model.partition("-")[0]))


def _notes(settings: _Settings, sizes: Mapping[str, int]) -> Iterator[str]:
    others = []
    for key, found in settings.items():
        volume = found.get("") or found.get("file", "")
        if _DRIVE.fullmatch(key) and key not in sizes:
            if "cloudinit" in volume:
                yield f"the cloud-init drive {key}"
            elif found.get("media") != "cdrom" and volume != "cdrom":
                yield f"disk {key} ({printable(volume)}): it is not in the backup"
            elif volume != "none":
                yield f"the CD in {key} ({printable(volume)})"
        elif device := _DEVICES.get(key.rstrip("0123456789")):
            yield f"the {device} {key}"
        elif not _CARRIED.fullmatch(key):
            others.append(key)
        else:
            others += [f"{key} {name}" for name in found if re.fullmatch(r"link_down|trunks|rate|mtu|serial|ro", name)]
            if any(name.startswith(("iops", "mbps")) for name in found):
                others.append(f"{key} limits")
    for key in sizes:
        if not _DRIVE.fullmatch(key) and key not in (UEFI_VARIABLES, TPM_STATE):
            yield f"{printable(key)}: it is no disk"
    if others:
        yield f"the settings {', '.join(others[:50])}"
