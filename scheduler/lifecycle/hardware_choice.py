"""The virtual hardware that a server gets from its options and its image. Pure.

Problem: an option must never be dropped. But images carry properties from other clouds, and work on Xen without them.

Idea: options limit placement. An image's properties apply once the host is known, as far as it can provide them. The
record then says what the server has, and that limits every later move.
"""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import HostFacts
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.lifecycle.pools import Pools
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import Firmware, ServerOptions


def combined(chosen: VirtualHardware, image: VirtualHardware, firmware: Firmware, host: HostFacts) -> VirtualHardware:
    """Where the image's wishes conflict, it loses its machine type first, and then gets SATA, which every guest drives."""
    if not host.machine_types:
        return chosen
    if image.machine_type not in host.machine_types:
        image = image.unversioned()
    if image.is_windows and image.tpm is None and not (host.offers_tpm or chosen.has_tpm):
        image = replace(image, tpm=False)  # such images ran there before `os_type` had a meaning
    wishes = (image, replace(image, machine_type=""), replace(image, machine_type="", disk_bus="sata", scsi_model=""))
    return next((each for each in map(chosen.over, wishes) if not each.conflict(firmware)), chosen)


def firmware_for(hardware: VirtualHardware, named: Firmware, *, installs: bool) -> Firmware:
    """Windows is installed with secure boot. A system on a disk boots only with the firmware that it was installed for."""
    is_secure = installs and hardware.is_windows and not hardware.conflict(Firmware.SECURE_BOOT)
    return named or (Firmware.SECURE_BOOT if is_secure else Firmware.DEFAULT)


def hosts_without_hardware(pools: Pools, options: ServerOptions) -> dict[str, str]:
    """The hosts that cannot provide a server's hardware: uuid -> reason."""
    if not options.drivers_iso and options.hardware.is_plain:
        return {}
    hosts = (host for link in pools.links.values() if link.inventory for host in link.inventory.hosts)
    return {host.uuid: reason for host in hosts if (reason := why_unfit(host, options.hardware, needs_choice=True))}
