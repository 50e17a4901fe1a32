"""Going on with a disk on the ring that has lost two copies for good. Pure.

Problem: the copy that is left may lack flushed writes. Worse, the other two may only be cut off, and a guest may still be
writing to them.

Idea: only an operator decides this, and only once the hosts of the lost copies are known to be off or gone. The server
must be stopped, because its guest remembers writes that the copy may lack.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from scheduler.drivers.hypervisor import PoolInventory, PowerState, WrongState
from scheduler.drivers.replication import COPIES, CopyState
from scheduler.errors import NoValidSr
from scheduler.lifecycle.ring_upkeep.replacements import Choose, Group
from scheduler.placement.copies import MAJORITY


@dataclass(frozen=True, slots=True)
class DiskRecovery:
    """The plan for one disk. `stores` are its new ones, and `names` their names. The first has the copy that is left."""

    disk_id: str
    disk: str
    stores: tuple[str, ...]
    names: tuple[str, ...]


def plan_recovery(inventory: PoolInventory, groups: list[Group], choose: Choose) -> list[DiskRecovery]:
    """Choose new stores for those of these disks that have fewer than two current copies. Raises WrongState if unsafe.

    A copy that is behind may be empty and have no vote. Only the disk service knows, and it refuses if a majority is left.
    """
    srs = {sr.uuid: sr for sr in inventory.srs}
    taken = Counter[str]()
    plans = []
    for group in groups:
        if len(group.replication.current) >= MAJORITY:
            continue
        if not group.replication.answering:
            raise WrongState(f"no copy of disk {group.name} answers; bring one of its hosts back, or restore a backup")
        _require_off(inventory, group)
        _require_lost(inventory, group)
        _require_halted(inventory, group)
        current_first = (*group.replication.current, *group.replication.answering)
        stores = list(dict.fromkeys(copy.sr for copy in current_first))
        try:
            while len(stores) < COPIES:
                stores.append(choose(group, stores, group.replication.stores, taken))
                taken[stores[-1]] += group.size_bytes
        except NoValidSr as error:
            raise WrongState(f"disk {group.name} needs three copies, but {error}; add hosts first") from error
        names = tuple(srs[sr].name if sr in srs else sr for sr in stores)
        plans.append(DiskRecovery(group.disk_id, group.name, tuple(stores), names))
    return plans


def _require_off(inventory: PoolInventory, group: Group) -> None:
    """Raise WrongState if a host of the disk's copies or of its server is silent, and has not been fenced."""
    involved = {group.host_id} | _hosts_of(inventory, group.replication.stores)
    for host in inventory.hosts:
        if host.uuid in involved and not host.live and not host.fenced:
            raise WrongState(
                f"host {host.name} does not answer, but may still use disk {group.name}; "
                f"if it is lost for good, run `ringstead host fence {host.name}` first"
            )


def _require_lost(inventory: PoolInventory, group: Group) -> None:
    """Raise WrongState if a missing copy is only cut off: its host answers, and reports no problem with its store."""
    away = {copy.sr for copy in group.replication.copies if copy.state is CopyState.AWAY and not copy.problem}
    reaching = _hosts_of(inventory, away)
    for host in inventory.hosts:
        if host.live and host.uuid in reaching:
            raise WrongState(
                f"the copy of disk {group.name} on host {host.name} is not lost, only cut off; "
                "check that host's disk service and network"
            )


def _hosts_of(inventory: PoolInventory, stores: Collection[str]) -> set[str]:
    """Return the uuids of the hosts that reach any of these stores."""
    hosts: set[str] = set()
    for sr in inventory.srs:
        if sr.uuid in stores:
            hosts.update(sr.hosts)
    return hosts


def _require_halted(inventory: PoolInventory, group: Group) -> None:
    """Raise WrongState if a server that is not halted has the disk."""
    disks = {disk.uuid for disk in inventory.disks if disk.replication and disk.replication.group == group.id}
    for vm in inventory.vms:
        if vm.power is not PowerState.HALTED and any(each.disk in disks for each in vm.disks):
            raise WrongState(
                f"server {vm.name} still uses disk {group.name}, and would find older data on it; "
                f"run `ringstead server stop {vm.name} --hard` first"
            )
