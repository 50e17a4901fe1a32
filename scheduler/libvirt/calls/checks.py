"""The calls of `ringstead pool check`."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class NetworkInspection:
    """Facts of a host that is to have project networks. `silence` says why its network agent does not answer."""

    missing_packages: tuple[str, ...] = ()
    missing_modules: tuple[str, ...] = ()
    silence: str = ""
    problems: tuple[str, ...] = ()
    """What that agent cannot set up."""
    underlay_mtu: int = 0
    neighbour_table_size: int = 0
    """0 if it is not known."""


@dataclass(frozen=True)
class DroppedTraffic:
    """The IP versions whose test packets did not cross a bridge."""

    bridge: str
    ip_versions: tuple[int, ...]
    is_certain: bool = True
    """False if another bridge stood in for it, so that rules with its name did not apply."""
    has_own_option: bool = False
    """The bridge's option `nf_call_iptables` or `nf_call_ip6tables` is on, which overrides the host's setting."""


@dataclass(frozen=True)
class Firewall:
    """A host's own firewall. `managers` are the known programs with rules in it. `problem` says why it was not tested."""

    managers: tuple[str, ...] = ()
    dropped: tuple[DroppedTraffic, ...] = ()
    problem: str = ""


@dataclass(frozen=True)
class Confinement:
    """What keeps a host's QEMU processes apart. `model` is `apparmor`, `selinux` or empty."""

    model: str
    missing_rules: tuple[str, ...] = ()
    unconfined_count: int = 0
    """Our running guests without a label of that model."""


@dataclass(frozen=True)
class KeyDrive:
    """A key file of a host, with the folders of data on the same drive, and those drives' names."""

    key_file: str
    folders: tuple[str, ...] = ()
    drives: tuple[str, ...] = ()
    is_known: bool = True
    """False if some drives can't be seen, as in a container."""


@dataclass(frozen=True)
class Inspection:
    """What a host's report does not say.

    can_virtualize    whether its CPU could run KVM
    qemu_uid          the user that guests run as; None where libvirt does not say
    closed_folders    those above the host's files that this user cannot enter
    missing_bridges   those of its settings that do not exist
    firmware          the values of `Firmware` that it can boot
    libvirt_uuid      the host's, as libvirt compares it before a migration
    on_nfs3           the names of its shared storages on NFSv3
    """

    can_virtualize: bool
    qemu_uid: int | None
    closed_folders: tuple[str, ...]
    missing_bridges: tuple[str, ...]
    missing_programs: tuple[str, ...]
    firmware: tuple[str, ...]
    network: NetworkInspection | None = None
    libvirt_uuid: str = ""
    confinement: Confinement | None = None
    on_nfs3: tuple[str, ...] = ()
    firewall: Firewall | None = None
    key_drives: tuple[KeyDrive, ...] = ()


@dataclass(frozen=True)
class Inspect(Call[Inspection]):
    """Inspect a host without changing it."""

    changes = False
    cancellable = True


@dataclass(frozen=True)
class CheckFirewall(Call[Firewall]):
    """Have the network agent send test packets across these bridges."""

    changes = False

    bridges: tuple[str, ...]


@dataclass(frozen=True)
class TryPorts(Call[tuple[str, ...]]):
    """Connect to other hosts' services, each given as `HOST:PORT`. The answer has those where that fails."""

    changes = False
    cancellable = True

    addresses: tuple[str, ...]
