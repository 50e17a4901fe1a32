"""Where the guest of a database instance reaches the object store, also without a router."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Connection

from scheduler.drivers.network_plan import RELAY_PORT as RELAY_PORT
from scheduler.networks.guest_services import read_services
from scheduler.records.secrets import PoolSecrets
from storage_node.wire.store_relay import authorities_pem


@dataclass(frozen=True, slots=True)
class StoreEndpoint:
    """HTTPS at this address and port. `certificate` has the authorities to trust there, in PEM."""

    address: str
    port: int
    certificate: str


def store_endpoint(connection: Connection, secrets: PoolSecrets, subnet_id: str) -> StoreEndpoint | None:
    """Return where a subnet's guests reach the store; None without DHCP, since it then has no service address.

    The answer stays the same while the subnet and the accepted cluster keys do.
    """
    address = read_services(connection).addresses.get(subnet_id)
    return StoreEndpoint(address, RELAY_PORT, authorities_pem(secrets.keys())) if address else None
