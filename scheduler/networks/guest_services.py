"""What hosts offer guests: the stored settings of DNS and metadata, and the service addresses of subnets with DHCP."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from sqlalchemy import Connection, select

from scheduler.records import store
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.network.networks import AddressRecord, SubnetRecord
from scheduler.sql import statements

_USED: Final = store.TABLES[AddressRecord].c
_SERVICE_ADDRESSES: Final = select(_USED.owner_id, _USED.address).where(
    _USED.owner_id.in_(select(store.TABLES[SubnetRecord].c.id))
)


@dataclass(frozen=True, slots=True)
class GuestServices:
    """`addresses` has the service address of each subnet with DHCP, by the subnet's id."""

    settings: GuestServicesRecord = field(default_factory=GuestServicesRecord)
    addresses: Mapping[str, str] = field(default_factory=dict)


def read_services(connection: Connection) -> GuestServices:
    """Read the services with two queries."""
    return GuestServices(read_settings(connection), dict(statements.rows(connection, _SERVICE_ADDRESSES, {})))


def read_settings(connection: Connection) -> GuestServicesRecord:
    """The settings of the controller that started last."""
    defaults = GuestServicesRecord()
    return store.find(connection, GuestServicesRecord, defaults.id) or defaults


def store_settings(connection: Connection, settings: GuestServicesRecord) -> None:
    """Write them if they differ from the stored ones."""
    if read_settings(connection) != settings:
        store.remove(connection, GuestServicesRecord, settings.id)
        with suppress(store.NameTaken):  # another controller starts at the same moment
            store.add(connection, settings)
