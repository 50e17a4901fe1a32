"""A load balancer with all its parts, as one value.

A listener's validity depends on its pool, and a pool's on its listeners and its monitor. So a request reads the whole
configuration, changes the value, has all of it checked, and stores the rows that differ.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from scheduler.networks.guest_services import read_settings
from scheduler.networks.ports import lock
from scheduler.records import store
from scheduler.records.network.balancers import (
    PART_KINDS,
    BalancerRecord,
    ListenerRecord,
    MemberPoolRecord,
    MemberRecord,
    MonitorRecord,
    Part,
)
from scheduler.records.network.networks import AddressRecord, SubnetRecord


@dataclass(frozen=True, slots=True)
class Configuration:
    """The order of the parts does not depend on their names, so a new name changes nothing on the hosts."""

    record: BalancerRecord
    listeners: tuple[ListenerRecord, ...] = ()
    pools: tuple[MemberPoolRecord, ...] = ()
    members: tuple[MemberRecord, ...] = ()
    monitors: tuple[MonitorRecord, ...] = ()

    @classmethod
    def of(cls, record: BalancerRecord, parts: Iterable[Part]) -> Configuration:
        """Build the configuration from parts of all kinds, in any order."""
        ordered = sorted(parts, key=lambda part: (getattr(part, "port", 0), part.created_s, part.id))
        return cls(
            record,
            tuple(each for each in ordered if isinstance(each, ListenerRecord)),
            tuple(each for each in ordered if isinstance(each, MemberPoolRecord)),
            tuple(each for each in ordered if isinstance(each, MemberRecord)),
            tuple(each for each in ordered if isinstance(each, MonitorRecord)),
        )

    @property
    def parts(self) -> tuple[Part, ...]:
        return (*self.listeners, *self.pools, *self.members, *self.monitors)

    @property
    def size(self) -> int:
        """How many parts and allowed CIDRs it has."""
        return len(self.parts) + sum(len(each.allowed_cidrs) for each in self.listeners)

    def pool_of(self, listener: ListenerRecord) -> MemberPoolRecord | None:
        """The pool that gets the listener's connections."""
        return next((each for each in self.pools if each.id == listener.pool_id), None)

    def listeners_of(self, pool_id: str) -> list[ListenerRecord]:
        return [each for each in self.listeners if each.pool_id == pool_id]

    def members_of(self, pool_id: str) -> list[MemberRecord]:
        """The pool's members, including disabled ones."""
        return [each for each in self.members if each.pool_id == pool_id]

    def monitor_of(self, pool_id: str) -> MonitorRecord | None:
        """The pool's monitor, even if it is disabled."""
        return next((each for each in self.monitors if each.pool_id == pool_id), None)

    def in_service(self) -> Configuration:
        """Return the configuration without what is disabled, and without what only a disabled part would use."""
        listeners = [each for each in self.listeners if each.enabled and self.record.enabled]
        used = {each.pool_id for each in listeners} & {each.id for each in self.pools if each.enabled}
        return Configuration(
            self.record,
            tuple(each if each.pool_id in used else replace(each, pool_id="") for each in listeners),
            tuple(each for each in self.pools if each.id in used),
            tuple(each for each in self.members if each.enabled and each.pool_id in used),
            tuple(each for each in self.monitors if each.enabled and each.pool_id in used),
        )


def member_text(member: MemberRecord) -> str:
    return f"[{member.address}]:{member.port}" if ":" in member.address else f"{member.address}:{member.port}"


def read_configuration(connection: Connection, record: BalancerRecord) -> Configuration:
    """The configuration of one load balancer. The caller holds the networking lock."""
    parts = (part for kind in PART_KINDS for part in store.all_of(connection, kind, balancer_id=record.id))
    return Configuration.of(record, parts)


def read_configurations(connection: Connection, **where: str) -> list[Configuration]:
    """The configurations of all load balancers that have these values."""
    lock(connection)
    return [read_configuration(connection, each) for each in store.all_of(connection, BalancerRecord, **where)]


def reserved_addresses(connection: Connection, network_id: str) -> frozenset[str]:
    """Return the addresses at which hosts serve DHCP, DNS and metadata on a network.

    A load balancer must not relay anybody there.
    """
    subnets = store.all_of(connection, SubnetRecord, network_id=network_id)
    served = (
        each.address for subnet in subnets for each in store.all_of(connection, AddressRecord, owner_id=subnet.id)
    )
    return frozenset((*served, read_settings(connection).metadata_address)) - {""}


def save(connection: Connection, old: Configuration, new: Configuration, now_s: float) -> None:
    """Store the parts that differ."""
    before = {part.id: part for part in old.parts}
    for part in new.parts:
        if (known := before.pop(part.id, None)) is None:
            store.add(connection, part)
        elif known != part:
            store.remove(connection, type(part), part.id)
            store.add(connection, replace(part, updated_s=now_s))
    for part in before.values():
        store.remove(connection, type(part), part.id)
