"""The call of `ringstead pool check`."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class NetworkInspection:
    """Of a host that is to have project networks. `silence` says why its network agent does not answer."""

    missing_packages: tuple[str, ...] = ()
    missing_modules: tuple[str, ...] = ()
    silence: str = ""
    problems: tuple[str, ...] = ()
    """What that agent cannot set up."""
    underlay_mtu: int = 0
    neighbour_table_size: int = 0
    """0 if it is not known."""


@dataclass(frozen=True)
class Inspection:
    """What a host's report does not say.

    can_virtualize    whether its CPU could run KVM
    qemu_uid          the user that guests run as; None where libvirt does not say
    closed_folders    those above the host's files that this user cannot enter
    missing_bridges   those of its settings that do not exist
    firmware          the values of `Firmware` that it can boot
    """

    can_virtualize: bool
    qemu_uid: int | None
    closed_folders: tuple[str, ...]
    missing_bridges: tuple[str, ...]
    missing_programs: tuple[str, ...]
    firmware: tuple[str, ...]
    network: NetworkInspection | None = None


@dataclass(frozen=True)
class Inspect(Call[Inspection]):
    """Changes nothing."""

    changes = False
    cancellable = True
