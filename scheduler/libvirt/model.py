"""The records of VMs and disks, and the report in which a host lists them. Plain values.

Agents store the records and send them to the controller, so a new field needs a default.

`owner` is the id of the cluster that made a thing. A pool check works under a second id, and neither sees the other's.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from scheduler.drivers.cpus import GuestCpu
from scheduler.drivers.hypervisor import DiskFacts, HostFacts, PowerState, SrFacts, VmFacts
from scheduler.drivers.imports import ImportState
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.drivers.overhead import qemu_growth_mib
from scheduler.drivers.replication import Replication
from scheduler.drivers.stalls import Ending, Stall
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.omitted_fields import OMITTED_IF_DEFAULT
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import Firmware

SLOTS_MAX: Final = 16
"""Disks in one VM. Disks and NICs each take one of the 32 places on the PCI bus."""
DISKS_MAX: Final = SLOTS_MAX - 2
"""A server's own disks and volumes. A config drive and a rescue disk take one slot each."""
NICS_MAX: Final = 8
FIRST_PCI_SLOT: Final = 0x03
OVERHEAD_MIB: Final = {"kvm": 64, "xen": 16, "emulation": 128}
"""What the smallest VM takes beyond its own memory. Under emulation, QEMU took 104 MiB for a guest of 128 MiB."""
USER_NETWORK: Final = "user-mode-network"
"""Stands for QEMU's own network among a host's bridges."""
_NAMESPACE: Final = uuid.UUID("6f1f3c52-7a55-4f0e-9d43-52696e677374")
POOL_UUID: Final = str(uuid.uuid5(_NAMESPACE, "pool"))


@dataclass(frozen=True, slots=True)
class Disk:
    """A disk, or a snapshot of one. Its record lies on its storage."""

    disk_id: str
    owner: str
    uuid: str
    sr: str
    name: str
    size_bytes: int
    server_id: str = ""
    """The id of the server whose own disk it is; empty for volumes and their snapshots."""
    snapshot_of: str = ""
    unfinished: bool = False
    holder: str = ""
    """Uuid of the only host that may open it for writing: the home of the VM that has it. Empty while no VM has it."""
    attached_to: str = ""
    """Id of the server that has it, or that is about to."""
    epoch: int = 0
    """Raised when it is copied to other storage, and on the ring by a takeover. Of two finished copies, the higher one is
    the disk."""
    limits: DiskLimits = field(default_factory=DiskLimits)
    used_bytes: int = field(default=0, compare=False)
    """Physically taken. Only reports have it."""
    copies: tuple[str, ...] = field(default=(), compare=False)
    """The storage directories that are to have the copies of a new disk on the ring. No stored record has it."""
    replication: Replication | None = field(default=None, compare=False)
    """The replication of a disk on the ring. Only reports have it."""

    @property
    def user(self) -> str:
        """The id of the server that has it or owns it; empty for a free volume."""
        return self.attached_to or self.server_id

    @property
    def has_key(self) -> bool:
        """Whether a report says that what is written to it is encrypted."""
        return self.replication is not None and self.replication.encryption is not None


@dataclass(frozen=True, slots=True)
class Slot:
    """A disk's place in a VM. The guest boots from position 0, and names its disks in this order."""

    position: int
    disk_id: str
    sr: str
    read_only: bool = False


@dataclass(frozen=True, slots=True)
class Nic:
    """A network interface. Its position fixes its PCI address, and with that its name in the guest."""

    position: int
    bridge: str
    mac: str
    managed: bool = False
    """It belongs to a port, and `Networking.set_cards` removes it with that."""


@dataclass(frozen=True, slots=True)
class VmSnapshot:
    """A snapshot of a server: each own disk's slot, with the id of that disk's snapshot."""

    snapshot_id: str
    uuid: str
    name: str
    disks: tuple[tuple[Slot, str], ...] = ()
    unfinished: bool = False
    firmware: Firmware = Firmware.BIOS
    nvram: bytes = field(default=b"", repr=False)
    """The packed `Nvram`. It holds the boot entries and the keys for these disks."""


@dataclass(frozen=True, slots=True)
class Move:
    """A migration that is not over, as both of its hosts record it."""

    move_id: str
    source: str
    target: str
    source_agent: tuple[str, str]
    """Name and address."""
    target_agent: tuple[str, str]
    copied: tuple[tuple[str, str, str], ...] = ()
    """Disk id, old SR and new SR of each disk that is copied."""
    power: PowerState = PowerState.HALTED
    """When the move began."""
    prepared: bool = False
    """Set by the source: from now on it may ask the target to commit."""
    committed: bool = False
    """Set by the target: the VM is its own from now on."""
    stores: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Id and `Disk.copies` of each disk that is copied to the ring."""
    ring_epochs: tuple[tuple[str, int], ...] = ()
    """Id and epoch, when the move began, of each disk that stays on the ring."""

    @property
    def is_live(self) -> bool:
        return self.power in (PowerState.RUNNING, PowerState.PAUSED)


@dataclass(frozen=True, slots=True)
class Vm:
    """A server's VM. Its record lies on its home host, which makes a domain from it at each start."""

    server_id: str
    owner: str
    uuid: str
    name: str
    build: int
    memory_bytes: int
    vcpu_count: int
    epoch: int = 0
    """Raised when it gets another home. Of two records with one uuid, the higher one is the VM."""
    unfinished: bool = False
    """It is being built, or being destroyed."""
    firmware: Firmware = Firmware.BIOS
    slots: tuple[Slot, ...] = ()
    cd: Slot | None = None
    cd_first: bool = False
    rescue: bool = False
    """It boots with fresh UEFI variables, so that the old system's boot entries do not count."""
    nics: tuple[Nic, ...] = ()
    snapshots: tuple[VmSnapshot, ...] = ()
    move: Move | None = None
    adopted: str = field(default="", repr=False)
    """The hardware that it had before its adoption: see `scheduler.libvirt.agent.reports.adopted_xml`."""
    reverts: int = 0
    """How many have begun: see `RevertVm`."""
    system_uuid: str = ""
    """What the guest reads as its product UUID and serial number (SMBIOS). Empty: `uuid`, and no serial number."""
    hardware: VirtualHardware = PLAIN
    machine: str = ""
    """See `scheduler.libvirt.machine_types`."""
    fast_io: bool = False
    """It has several queues, asynchronous I/O and, if its machine allows it, an I/O thread. Older VMs lack them."""
    drivers_cd: Slot | None = None
    import_state: ImportState = ImportState.NONE

    @property
    def chipset(self) -> str:
        """The VM's chipset: `pc` or `q35`."""
        return self.hardware.chipset(self.firmware)

    @property
    def has_ata_disks(self) -> bool:
        """Whether its disks are on SATA or IDE, where QEMU has neither hot-plug nor read-only disks."""
        return self.hardware.bus in ("sata", "ide")

    @property
    def cds(self) -> tuple[Slot, ...]:
        return tuple(filter(None, (self.cd, self.drivers_cd)))

    @property
    def media(self) -> tuple[Slot, ...]:
        """The slots of the VM's disks and CDs."""
        return (*self.slots, *self.cds)

    def slot_of(self, disk_id: str) -> Slot | None:
        return next((slot for slot in self.media if slot.disk_id == disk_id), None)

    def without(self, disk_ids: Collection[str]) -> Vm:
        """Return the record without these disks or CDs."""
        vm = replace(self, slots=tuple(slot for slot in self.slots if slot.disk_id not in disk_ids))
        if vm.drivers_cd is not None and vm.drivers_cd.disk_id in disk_ids:
            vm = replace(vm, drivers_cd=None)
        return replace(vm, cd=None, cd_first=False) if vm.cd is not None and vm.cd.disk_id in disk_ids else vm

    def is_arriving_at(self, host: str) -> bool:
        """Whether that host's record is only a preparation: the VM is still the source's."""
        return self.move is not None and self.move.target == host and not self.move.committed


@dataclass(frozen=True, slots=True)
class Guest:
    """What a host knows of a guest that runs. `addresses` (MAC and IP address) and `system` are the guest's own words."""

    started_s: float = 0.0
    has_agent: bool = False
    system: str = ""
    addresses: tuple[tuple[str, str], ...] = ()
    ssh_ports: tuple[tuple[str, int], ...] = ()
    """MAC and forwarded port of each NIC on USER_NETWORK."""
    cpu: GuestCpu | None = None


@dataclass(frozen=True, slots=True)
class VmReport:
    vm: Vm
    power: PowerState
    overhead_bytes: int = 0
    nvram: bytes = field(default=b"", repr=False)
    """Its packed `Nvram`: another host needs it if this one dies."""
    guest: Guest = field(default=Guest(), compare=False)
    stall: Stall | None = field(default=None, compare=False)
    ending: Ending = Ending.UNKNOWN
    nvram_problem: str = ""
    """Why the host cannot read all of `nvram`, or cannot keep the guest's changes of it."""
    plain_files: tuple[str, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    """What the host's folder has of the guest unencrypted, in words: "UEFI variables", "TPM state", "console log" and
    "saved memory". Always empty without `RingConfig.master_id`."""


@dataclass(frozen=True, slots=True)
class SrReport:
    """A storage as one host sees it now. `facts.hosts` is left empty."""

    facts: SrFacts
    disks: tuple[Disk, ...] = ()
    foreign: tuple[DiskFacts, ...] = ()
    problem: str = ""
    """Why this host cannot use it. Then the report says nothing about its disks, except that the ring lists some."""
    caches_images: bool = False
    broken_layers: tuple[str, ...] = ()
    """Damaged or missing files, because of which no layer is deleted or merged."""
    is_usable: bool = False
    """Only for the ring: its disk service hears most zones. A `problem` then says only that disks may be missing from the
    list, and each listed disk works if its own copies answer. Release 0.4 never sets it."""
    is_share: bool = False
    """Only for the ring: `disks` has only this host's share. See `scheduler.libvirt.report_changes`."""

    @property
    def serves(self) -> bool:
        """Whether the host can work with the disks that are listed."""
        return not self.problem or self.is_usable


@dataclass(frozen=True, slots=True)
class Report:
    host: HostFacts
    boot: str
    """Differs after each boot of the host."""
    generation: str
    """Differs after each change."""
    version: str = ""
    """The version of libvirt and the hypervisor."""
    bridges: tuple[str, ...] = ()
    srs: tuple[SrReport, ...] = ()
    vms: tuple[VmReport, ...] = ()
    foreign: tuple[VmFacts, ...] = ()
    definitions: tuple[Definition, ...] = ()
    """The definitions of the storage that operators have added or removed, without secrets."""
    ring_address: str = ""
    """`HOST:PORT` of its disk service. Empty if it has none, as on Xen and in earlier versions."""
    ring_config: str = ""
    """`RingConfig.digest` of the last `ConfigureRing`. Empty before that."""
    disk_bytes_max: int = VHD_BYTES_MAX
    """The largest disk that its agent takes. The default is that of earlier versions."""
    knows_checksums: bool = False
    """Whether its release knows `RingConfig.checksums`."""
    knows_changes: bool = False
    """Whether its release answers `DescribeChanges`."""
    cpu_model: str = ""
    """Its setting of that name."""
    cpu_problem: str = ""
    """Why no guest can start with that setting."""
    master_ids: tuple[str, ...] = ()
    """The master keys that it has. Empty if it cannot read them."""
    new_disks_master_id: str = ""
    """The master key that it needs to create any disk on the ring. Empty while new disks are plain."""


@lru_cache(maxsize=4096)
def network_uuid(bridge: str) -> str:
    """Return the uuid of a bridge's network. Bridges of one name are one network."""
    return str(uuid.uuid5(_NAMESPACE, f"bridge {bridge}"))


@lru_cache(maxsize=4096)
def local_sr(host: str) -> str:
    """The uuid of the storage that each host has from the start."""
    return str(uuid.uuid5(uuid.UUID(host), "local"))


def device_name(position: int, prefix: str = "vd") -> str:
    """What libvirt calls the disk in that position, on any bus."""
    return prefix + chr(ord("a") + position)


def pci_place(vm: Vm, place: int) -> tuple[int, int]:
    """Return the bus and slot of a pluggable device in QEMU.

    NICs have the first places, then disks. On `q35` each has a root port.
    """
    return (place + 1, 0) if vm.chipset == "q35" else (0, FIRST_PCI_SLOT + place)


def pci_addresses(vm: Vm) -> tuple[tuple[str, str], ...]:
    """Return the PCI addresses of the VM's NICs and virtio disks in QEMU, as `VmFacts.pci_addresses` has them.

    libvirt chooses those of an adopted VM.
    """
    places = [(nic.mac, nic.position) for nic in vm.nics]
    places += [(slot.disk_id, NICS_MAX + slot.position) for slot in vm.slots if vm.hardware.bus == "virtio"]
    return tuple((key, "0000:{:02x}:{:02x}.0".format(*pci_place(vm, place))) for key, place in places if not vm.adopted)


def disk_prefix(hypervisor: str) -> str:
    """How the names of disks begin on a host with that `HostFacts.hypervisor`."""
    return "xvd" if hypervisor == "xen" else "vd"


def guest_device(vm: Vm, slot: Slot, hypervisor: str) -> str:
    """What a Linux guest calls a disk or CD, if it finds them in order."""
    if slot in vm.cds:
        return f"sr{slot.position}"
    return device_name(slot.position, disk_prefix(hypervisor) if vm.hardware.bus == "virtio" else "sd")


def growth_bytes(vm: Vm, hypervisor: str) -> int:
    """What a VM takes beyond its own memory and OVERHEAD_MIB."""
    growth_mib = qemu_growth_mib(vm.memory_bytes >> 20, vm.vcpu_count, has_tpm=vm.hardware.has_tpm)
    return 0 if hypervisor == "xen" else growth_mib << 20
