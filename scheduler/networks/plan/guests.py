"""The plan's host names, and the documents of its metadata service."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final

from scheduler.drivers.network_plan import Metadata
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.metadata import USER_DATA, metadata_documents
from scheduler.networks.guest_services import GuestServices
from scheduler.networks.layout import Port, grouped
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.networks.plan.servers import ServedServer
from scheduler.records.compute.guest_services import GuestServicesRecord

METADATA_BYTES_MAX: Final = 32 << 20
"""Half of what a call to a host can carry, so that user data cannot keep the plan from the hosts."""
_RESERVED: Final = frozenset({"localhost", "wpad"})
"""Other guests would take a server called `wpad` for their web proxy."""


def host_names(ports: Sequence[Port], servers: Mapping[str, ServedServer]) -> dict[str, str]:
    """The DNS name of each server with one of a network's ports, by its id. Of two with one name, the older has it.

    It is the first label of the host name. A whole name such as `deb.debian.org` would hide the real one from all guests.
    Nobody has a name that several projects use: it would lead one project's connections to another's server.
    """
    here = (port.record for port in ports if port.record.server_id in servers)
    by_name = grouped(here, lambda port: servers[port.server_id].hostname.partition(".")[0])
    return {
        min((servers[port.server_id].created_s, port.server_id) for port in named)[1]: name
        for name, named in by_name.items()
        if len({port.project for port in named}) == 1 and name not in _RESERVED and not name.isdigit()
    }


def metadata_parts(records: PlanRecords, site: PlanSettings, refusals: Refusals) -> Iterable[Metadata]:
    """Yield each server's metadata documents; none without a metadata service.

    If they are too large together, the projects with most lose their largest.
    """

    def part(server: ServedServer) -> Metadata:
        ports = tuple(records.layout.ports.get(server.id, ()))
        own = tuple(
            (key, found) for p in ports for f in p.fixed if (found := services.addresses.get(key := f.subnet.id))
        )
        documents = _documents(replace(server, user_data=b""), ports, services.settings, own)
        return Metadata(server.id, {**documents, USER_DATA: server.user_data} if server.user_data else documents)

    services = records.services
    parts = refusals.each("", "server", records.servers.values() if services.settings.metadata_address else (), part)
    room_bytes = METADATA_BYTES_MAX
    for each in _in_fair_order(parts, records.servers):
        if (room_bytes := room_bytes - size_bytes(each)) >= 0:
            yield each
            continue
        problem = f"server {each.id} gets no metadata: that of all servers exceeds {METADATA_BYTES_MAX >> 20} MiB"
        for network_id in {port.network.id for port in records.layout.ports.get(each.id, ())}:
            refusals.problems[network_id] = (*refusals.problems.get(network_id, ()), problem)


def _in_fair_order(parts: Iterable[Metadata], servers: Mapping[str, ServedServer]) -> list[Metadata]:
    """Sort the parts by how many bytes each one's project has once it gets this one and all its smaller ones."""
    used_bytes: Counter[str] = Counter()
    ranked = []
    for part in sorted(parts, key=size_bytes):
        project = servers[part.id].instance.project
        used_bytes[project] += size_bytes(part)
        ranked.append((used_bytes[project], part))
    return [part for _, part in sorted(ranked, key=lambda pair: pair[0])]


def size_bytes(part: Metadata) -> int:
    """What counts towards METADATA_BYTES_MAX."""
    return sum(map(len, part.documents)) + sum(map(len, part.documents.values()))


@lru_cache(maxsize=1 << 14)
def _documents(
    server: ServedServer, ports: tuple[Port, ...], settings: GuestServicesRecord, addresses: tuple[tuple[str, str], ...]
) -> Mapping[str, bytes]:
    """Return a server's metadata documents.

    Cached, because every change of any record builds the plan again. User data is left out, so it is not kept here.
    """
    services = GuestServices(settings, dict(addresses))
    nics = tuple(port.guest_interface(services) for port in ports)
    guest = Guest(server.instance_id, server.hostname, server.public_keys, b"", nics, dict(server.metadata))
    guest = replace(guest, devices=server.devices, launch_index=server.launch_index)
    floating = next((each.name for port in ports for each in port.floating), "")
    groups = tuple(dict.fromkeys(each.name for port in ports for each in port.groups))
    return metadata_documents(guest, replace(server.instance, floating_address=floating, group_names=groups))
