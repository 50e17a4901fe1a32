"""Ports of a floating address that lead to servers' ports, validated and recorded in one transaction.

Invariants: a floating address is attached to one port or has forwardings, never both. All its forwardings go through one
router, and no two of them have a protocol and external port in common.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.networks.layout import Layout, Port, read_layout
from scheduler.networks.operations import routers
from scheduler.networks.operations.host_routers import require_on_hosts
from scheduler.networks.operations.notes import check_text
from scheduler.records import store
from scheduler.records.network.networks import FloatingIpRecord, PortForwardingRecord, PortRecord, RouterRecord
from scheduler.records.types import ServerRecord
from scheduler.transactions import references
from scheduler.transactions.operations import InUse

FORWARDED_PORTS_MAX: Final = 16384
"""On one router. Each is an element of a map there."""
SHARE_PORTS_MAX: Final = 1024
"""The ports of one project that does not own the router. All projects on a shared network use its router."""


@dataclass(frozen=True, slots=True)
class Forwarding:
    """What to forward, and where to.

    external        the first and last port of the floating address
    internal        as many ports, or one; None is the same ports
    port, server    one of the two; `fixed_address` chooses among a server's NICs
    """

    protocol: str = "tcp"
    external: tuple[int, int] = (0, 0)
    internal: tuple[int, int] | None = None
    port: str = ""
    server: str = ""
    fixed_address: str = ""
    description: str = ""


def find(connection: Connection, floating: FloatingIpRecord, forwarding_id: str) -> PortForwardingRecord:
    """A forwarding of that address. Raises NoSuchRecord."""
    for each in store.all_of(connection, PortForwardingRecord, floating_id=floating.id):
        if each.id == forwarding_id:
            return each
    raise store.NoSuchRecord(f"floating address {floating.name} has no port forwarding {short(forwarding_id)!r}")


def add(
    connection: Connection, forwarding_id: str, floating: FloatingIpRecord, wanted: Forwarding
) -> PortForwardingRecord:
    """Forward ports of a floating address, and return the record.

    The caller holds the lock. Raises RequestError, InUse, Unenforceable.
    """
    layout = read_layout(connection)
    owner, candidates = _target(connection, layout, floating.project, wanted)
    external, internal = _ranges(wanted)
    if floating.port_id:
        raise InUse(f"floating address {floating.name} is attached with all its ports; detach it first")
    others = [each for address, each in layout.forwardings if address.id == floating.id]
    port, fixed, router = routers.route_to_address(
        layout, floating, owner, candidates, wanted.fixed_address, stay=bool(others)
    )
    require_on_hosts(router, "port forwarding")
    for other in others:
        if (
            other.protocol == wanted.protocol
            and other.external_min <= external[1]
            and external[0] <= other.external_max
        ):
            taken = max(other.external_min, external[0])
            raise InUse(f"{wanted.protocol} port {taken} of {floating.name} is forwarded already; choose another")
    _check_room(layout, router, floating.project, external[1] - external[0] + 1)
    description = check_text("description", wanted.description)
    record = PortForwardingRecord(
        forwarding_id,
        floating.project,
        floating.id,
        port.record.id,
        wanted.protocol,
        *external,
        *internal,
        description,
        fixed,
    )
    store.add(connection, record)
    routers.assign_router(connection, floating, router, "")
    return record


def _check_room(layout: Layout, router: RouterRecord, project: str, port_count: int) -> None:
    counts = Counter({project: port_count})
    for floating, each in layout.forwardings:
        if floating.router_id == router.id:
            counts[floating.project] += each.external_max - each.external_min + 1
    advice = "attach a whole floating address instead"
    if project != router.project and counts[project] > SHARE_PORTS_MAX:
        raise InUse(f"another project's router forwards at most {SHARE_PORTS_MAX} ports for this one; {advice}")
    if counts.total() > FORWARDED_PORTS_MAX:
        raise InUse(f"a router forwards at most {FORWARDED_PORTS_MAX} ports; {advice}")


def _target(connection: Connection, layout: Layout, project: str, wanted: Forwarding) -> tuple[str, Sequence[Port]]:
    if bool(wanted.port) == bool(wanted.server):
        raise RequestError("a port forwarding leads to a server or to a port: name one of the two")
    if wanted.server:
        server = references.owned(connection, ServerRecord, wanted.server, project)
        return f"server {server.name}", layout.ports.get(server.id, ())
    record = references.owned(connection, PortRecord, wanted.port, project)
    return f"port {record.name or record.id}", [each for each in layout.all_ports() if each.record.id == record.id]


def _ranges(wanted: Forwarding) -> tuple[tuple[int, int], tuple[int, int]]:
    if wanted.protocol not in ("tcp", "udp"):
        raise RequestError(f"protocol {short(wanted.protocol)!r} cannot be forwarded; use tcp or udp")
    external, internal = wanted.external, wanted.internal or wanted.external
    if not all(1 <= first <= last <= 65535 for first, last in (external, internal)):
        raise RequestError("a port is a number from 1 to 65535, and a range starts with its lowest")
    if internal[1] - internal[0] not in (0, external[1] - external[0]):
        raise RequestError("the internal range must be one port, or as long as the external range")
    return external, internal
