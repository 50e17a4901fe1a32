"""The virtual hardware that a server gets from its options and its image.

Problem: an option must never be dropped. But images carry properties from other clouds, and work on Xen without them.

Idea: options limit placement, and an image's properties only steer it. They apply once the host is known, as far as it
can provide them. The record then says what the server has, and that limits every later move.
"""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import HostFacts
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import RequestError
from scheduler.pools.links import Pools
from scheduler.pools.storage_choice import ring_problem
from scheduler.records.hardware import VirtualHardware
from scheduler.records.types import Firmware, ServerOptions
from scheduler.tasks.tools import Tools


def combined(chosen: VirtualHardware, image: VirtualHardware, firmware: Firmware, host: HostFacts) -> VirtualHardware:
    """Return the chosen hardware, filled in with what the image wishes and the host can provide.

    Where the image's wishes conflict, it loses its machine type first, and then gets SATA, which every guest drives.
    """
    if not host.machine_types or (image.is_usual and chosen.bus != "scsi"):
        return chosen
    if host.cpu is None:
        image = replace(image, cpu_mode="")
    if image.machine_type not in host.machine_types:
        image = image.unversioned()
    if image.is_windows and image.tpm is None and not (host.offers_tpm or chosen.has_tpm):
        image = replace(image, tpm=False)  # such images ran there before `os_type` had a meaning
    wishes = (image, replace(image, machine_type=""), replace(image, machine_type="", disk_bus="sata", scsi_model=""))
    return next((each for each in map(chosen.over, wishes) if not each.conflict(firmware)), chosen)


def firmware_for(hardware: VirtualHardware, named: Firmware, *, installs: bool) -> Firmware:
    """Return the named firmware, or else the one that suits the guest.

    Windows is installed with secure boot. A system on a disk boots only with the firmware that it was installed for.
    """
    is_secure = installs and hardware.is_windows and not hardware.conflict(Firmware.SECURE_BOOT)
    return named or (Firmware.SECURE_BOOT if is_secure else Firmware.DEFAULT)


def hosts_without_hardware(pools: Pools, options: ServerOptions) -> dict[str, str]:
    """The hosts that cannot provide a server's hardware: uuid -> reason."""
    if not options.drivers_iso and options.hardware.is_plain:
        return {}
    hosts = (host for link in pools.links.values() if link.inventory for host in link.inventory.hosts)
    return {
        host.uuid: reason
        for host in hosts
        if (reason := why_unfit(host, options.hardware, needs_choice=bool(options.drivers_iso)))
    }


def is_upgraded(tools: Tools) -> bool:
    """Release 0.3 would drop the hardware from its records. The ring proves the upgrade while devices are down."""
    return tools.has_format_4() or not ring_problem(tools.pools)


def check_upgraded(tools: Tools, options: ServerOptions | None = None) -> None:
    """Raise RequestError while nodes can go back to release 0.3, unless these options need nothing newer."""
    if not is_upgraded(tools) and (options is None or options.drivers_iso or not options.hardware.is_usual):
        raise RequestError("virtual hardware and CDs can be chosen after `ringstead upgrade finish` on every node")
    if options is not None:
        check_cpu_mode(tools, options.hardware)


def check_cpu_mode(tools: Tools, hardware: VirtualHardware) -> None:
    """Raise RequestError for a chosen CPU while nodes can go back to release 0.4, which would drop the choice."""
    if hardware.cpu_mode and not tools.has_format_5():
        raise RequestError("a server's CPU can be chosen after `ringstead upgrade finish` on every node")


def host_for_image(tools: Tools, host_id: str) -> HostFacts:
    """The host for `combined`. Until the upgrade is finished, it offers images nothing."""
    host = tools.pools.host(host_id)
    if not tools.has_format_5():
        host = replace(host, cpu=None)
    return host if is_upgraded(tools) else replace(host, machine_types=())
