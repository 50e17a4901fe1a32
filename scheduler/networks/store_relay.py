"""Where the guest of a database instance reaches the object store, also without a router."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from scheduler.networks.guest_services import read_services
from scheduler.records.secrets import PoolSecrets

RELAY_PORT: Final = 8443


@dataclass(frozen=True, slots=True)
class StoreEndpoint:
    """HTTPS at this address and port. An empty `certificate` can't be verified."""

    address: str
    port: int
    certificate: str


def store_endpoint(connection: Connection, secrets: PoolSecrets, subnet_id: str) -> StoreEndpoint | None:
    """None for a subnet without DHCP, which has no service address. The answer stays the same while the subnet does."""
    address = read_services(connection).addresses.get(subnet_id)
    return StoreEndpoint(address, RELAY_PORT, "") if address else None
