"""The libvirt driver's entry in the table of drivers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from scheduler.drivers.notes import Notes
from scheduler.drivers.table import DriverContext
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.wire import Access
from scheduler.records.types import PoolRecord


@dataclass(frozen=True)
class ClusterHosts:
    """The controller's part of `DriverContext` for this driver. `notes` takes a pool's id."""

    access: Access
    members: Callable[[], Sequence[Member]]
    notes: Callable[[str], Notes]


def connect(record: PoolRecord, password: str, context: DriverContext) -> LibvirtPool:
    """See `scheduler.drivers.table`."""
    hosts = context.part(ClusterHosts)
    return LibvirtPool(record.name, context.cluster, hosts.access, hosts.members, hosts.notes(record.id))
