"""What DNS and the metadata service need to know about the servers on networks with DHCP.

Problem: the plan is read every few seconds, and user data can take 64 KiB for each server.

Idea: a server's user data changes only together with its instance id. So it is read once for each instance id, and kept.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, Select, case, exists, func, select

from scheduler.first_boot.devices import guest_devices
from scheduler.first_boot.guest import GuestDevice, hostname_for
from scheduler.first_boot.metadata import Instance
from scheduler.first_boot.servers import PENDING_SUFFIX
from scheduler.networks.guest_services import GuestServices
from scheduler.records import store
from scheduler.records.network.networks import AddressRecord, PortRecord, SubnetRecord
from scheduler.records.tables import FIRST_BOOTS, REPORTED_ZONES, SERVERS
from scheduler.sql.statements import Lookup

_USER_DATA: Final[WeakKeyDictionary[Engine, dict[tuple[str, str, int], bytes]]] = WeakKeyDictionary()
"""The user data of the last read of each database, by the first boot's id, its instance id and the size."""


@dataclass(frozen=True, slots=True)
class ServedServer:
    """A server, and the first boot of the system that it runs."""

    id: str
    created_s: float
    instance_id: str
    hostname: str
    public_keys: tuple[str, ...]
    metadata: tuple[tuple[str, str], ...]
    instance: Instance
    user_data: bytes = field(default=b"", repr=False)
    devices: tuple[GuestDevice, ...] = ()
    launch_index: int = 0


def read_servers(connection: Connection, services: GuestServices) -> Mapping[str, ServedServer]:
    """The servers by id, the oldest first. Without a metadata service they have no user data."""
    if not services.addresses:
        _USER_DATA.pop(connection.engine, None)
        return {}
    found, _USER_DATA[connection.engine] = _servers(connection, services, connection.execute(_ALL).all())
    return found


def read_some_servers(
    connection: Connection, services: GuestServices, ids: Collection[str]
) -> Mapping[str, ServedServer]:
    """Read those servers of `read_servers` that have one of these ids."""
    return _servers(connection, services, list(_SOME.rows(connection, ids)))[0] if services.addresses else {}


def _query() -> Select[Any]:
    ports, subnets, addresses = (store.TABLES[kind].c for kind in (PortRecord, SubnetRecord, AddressRecord))
    servers, boots = SERVERS.c, FIRST_BOOTS.c
    networks = select(subnets.network_id).where(addresses.owner_id == subnets.id)
    boot_id = case((servers.rescue_image != "", servers.id + PENDING_SUFFIX), else_=servers.id)
    # `concat` keeps SQLite from searching a server's ports by the index of their networks.
    return (
        select(
            *(servers[name] for name in ("id", "name", "display_name", "project", "flavor", "image_id", "created_s")),
            servers["metadata"],
            servers.launch_index,
            servers.device_tags,
            servers.device_places,
            func.coalesce(REPORTED_ZONES.c.zones, servers.zone).label("zone"),
            boots.id.label("boot_id"),
            boots.instance_id,
            boots.hostname,
            boots.public_keys,
            func.length(boots.user_data).label("user_data_bytes"),
        )
        .outerjoin_from(SERVERS, FIRST_BOOTS, boots.id == boot_id)
        .outerjoin(REPORTED_ZONES, REPORTED_ZONES.c.id == servers.host_id)
        .where(exists().where(ports.server_id == servers.id, ports.network_id.concat("").in_(networks)))
        .order_by(servers.created_s, servers.id)
    )


_ALL: Final = _query()
_SOME: Final = Lookup(_ALL, SERVERS.c.id)


def _servers(
    connection: Connection, services: GuestServices, rows: Iterable[Any]
) -> tuple[dict[str, ServedServer], dict[tuple[str, str, int], bytes]]:
    """The servers of these rows, and their user data."""
    known, kept, found, boots = _USER_DATA.get(connection.engine, {}), {}, {}, FIRST_BOOTS.c
    for row in rows:
        key = (row.boot_id, row.instance_id, row.user_data_bytes)
        if row.user_data_bytes and services.settings.metadata_address:
            kept[key] = (
                known.get(key) or connection.scalar(select(boots.user_data).where(boots.id == row.boot_id)) or b""
            )
        found[row.id] = ServedServer(
            row.id,
            row.created_s,
            row.instance_id or row.id,
            row.hostname or hostname_for(row.name),
            tuple(row.public_keys or ()),
            tuple(row.metadata.items()),
            Instance(row.display_name or row.name, row.project, row.zone, row.flavor, row.image_id),
            kept.get(key, b""),
            guest_devices(row.device_tags, row.device_places),
            row.launch_index,
        )
    return found, kept
