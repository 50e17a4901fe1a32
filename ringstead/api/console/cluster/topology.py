"""The map of regions, zones, nodes, devices and hosts; what one zone holds; and what its loss would mean.

The simulation changes nothing. It is the verdict of `ringstead status` for the present states without the zone's devices,
so what is down already counts too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import trio

from proxy.monitoring.health.body_loss import destroyed, loss_texts
from proxy.monitoring.health.verdict import Level, judge
from ring.ring import NO_DEVICE, Ring
from ringstead.api.console.cluster.devices import disk_table
from ringstead.api.console.cluster.hosts import host_memory, host_state
from ringstead.api.console.cluster.survey import Disk, Survey, sentence, survey
from ringstead.api.console.frame.routes import ADMIN, CLOUD_ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Custom,
    Done,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Tile,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from scheduler.answers.hosts import HostDetails, ZoneDetails
from scheduler.errors import ServiceError
from scheduler.formats.public_names import zone_label
from scheduler.requests.hosts import DrainZone, EnableZone, ListHosts, ShowZone

routes = Routes()

UNITS_SHOWN: Final = 12
"""Devices, and hosts, in a zone's box. Those with a problem come first."""


@dataclass(frozen=True, slots=True)
class Unit:
    """A device or host in the diagram."""

    group: str
    icon: str
    name: str
    state: Badge
    usage: Cell


@dataclass
class Zone:
    """`share` is its part of all replicas; `start` is the sum of the shares before it."""

    name: str
    disks: list[Disk] = field(default_factory=list)
    hosts: list[HostDetails] = field(default_factory=list)
    index: int = 0
    start: float = 0.0
    share: float = 0.0

    @property
    def place(self) -> tuple[int, int]:
        region, _, zone = self.name[1:].partition("z")
        return int(region), int(zone)

    def units(self) -> list[Unit]:
        """The units that are drawn."""
        disks = sorted(self.disks, key=lambda one: one.state.tone == "good")[:UNITS_SHOWN]
        hosts = sorted(self.hosts, key=lambda one: one.state == "up")[:UNITS_SHOWN]
        return [
            *(Unit(f"Node {one.device.node}", "circle-stack", one.device.name, one.state, one.usage) for one in disks),
            *(Unit(f"Pool {one.pool}", "cpu-chip", one.name, host_state(one), host_memory(one)) for one in hosts),
        ]


def zones_of(ring: Ring, disks: Sequence[Disk], hosts: Sequence[HostDetails]) -> list[Zone]:
    zones: dict[str, Zone] = {}
    for disk in disks:
        zones.setdefault(disk.zone, Zone(disk.zone)).disks.append(disk)
    for host in hosts:
        zones.setdefault(host.zone, Zone(host.zone)).hosts.append(host)
    placed = ring.table[ring.table != NO_DEVICE]
    counts = dict(enumerate(np.bincount(placed).tolist()))
    ordered, start = sorted(zones.values(), key=lambda zone: zone.place), 0.0
    for index, zone in enumerate(ordered):
        zone.index = index
        zone.start = start
        zone.share = sum(counts.get(disk.device.id, 0) for disk in zone.disks) / placed.size
        start += zone.share
    return ordered


@routes.page("/topology", "Topology", ADMIN, menu=Menu("Cluster", "share", 10))
async def topology(visit: Visit) -> Page:
    found, name, lose = await survey(visit), visit.text("zone", ""), visit.flag("lose")
    blocks: list[Block] = []
    try:
        hosts = await visit.ask(ListHosts()) if visit.backend.cloud else ()
    except ServiceError as error:
        hosts = ()
        blocks.append(Notice("Hosts and servers can't be shown", "warn", [str(error)]))
    zones = zones_of(found.rings[0], found.disks, hosts)
    diagram = Custom(
        "topology.html", {"zones": zones, "ring": found.rings[0], "chosen": name, "lose": lose, "label": zone_label}
    )
    if not name:
        subtitle = "Select a zone to see what it holds, and what would happen without it."
        return Page("Topology", [*blocks, diagram], subtitle=subtitle, styles=["cluster.css"])
    zone = next((zone for zone in zones if zone.name == name), None)
    if zone is None:
        raise Refused(f"There is no zone {zone_label(name)}.", 404)
    asking = visit.ask(ShowZone(name)) if zone.hosts else None
    compute = await asking if asking else None
    if lose:
        data = await trio.to_thread.run_sync(data_without, found, zone)
        blocks.append(Beside([data, *([_servers_without(compute), *_ring_without(compute)] if compute else [])]))
        buttons = [Button("/topology", {"zone": name}, "End simulation", primary=True)]
    else:
        blocks.append(Beside(list(_tiles(zone, compute))))
        buttons = [Button(path, {"name": name}) for path in ("/topology/drain", "/topology/enable") if compute]
        buttons.append(Button("/topology", {"zone": name, "lose": "1"}, "Simulate its loss", primary=True))
    blocks += [diagram, disk_table(visit, zone.disks, "Devices"), *(_contents(compute) if compute else ())]
    title = f"If zone {zone_label(name)} were lost" if lose else f"Zone {zone_label(name)}"
    return Page(title, blocks, buttons=buttons, crumbs=[Link("Topology", "/topology")], styles=["cluster.css"])


def data_without(found: Survey, zone: Zone) -> Notice:
    """What would become of the object store."""
    lost, ring = {disk.device.id for disk in zone.disks}, found.rings[0]
    rest = {number: state for number, state in found.states.items() if number not in lost}
    verdict = judge(found.rings, rest, census=found.census)
    details = [sentence(verdict.text), *(f"{text}." for text in loss_texts(found.census, ring, found.states, lost))]
    if gone := int(np.isin(ring.table, [*lost, NO_DEVICE]).all(axis=0).sum()):
        all_here = f"{gone:,} of {ring.part_count:,} partitions have all their copies in this zone."
        return Notice("Objects would be lost", "bad", [all_here, *details])
    if destroyed(found.census, lost):
        return Notice("Objects would be lost", "bad", details)
    if verdict.level == Level.FAILING:
        return Notice("Requests for objects would fail", "bad", details)
    return Notice("All objects could still be read and written", "good", details)


def _servers_without(zone: ZoneDetails) -> Notice:
    running, room = sum(one.record.state.value in ("active", "paused") for one in zone.servers), zone.room
    broken = [group for group in zone.groups if not group.majority]
    details = [f"Group {one.name} would lose its majority: {one.left} of {one.members} left." for one in broken]
    parts = (zone.loss.servers, zone.loss.routers) if zone.loss else ()
    details += [sentence(line) for part in parts for line in part.lines]
    if running:
        details.append(
            f"The other zones have {'room' if room.enough else 'no room'}: {size_text(room.needed_memory_mib << 20)} and "
            f"{room.needed_vcpus} vCPUs needed, {size_text(room.free_memory_mib << 20)} and {room.free_vcpus} vCPUs free."
        )
    if zone.volumes:
        details.append(f"Volumes out of reach: {len(zone.volumes):,}.")
    text = f"{running:,} servers would stop" if running > 1 else f"{running or 'No'} server would stop"
    is_bad = broken or not room.enough or not all(part.harmless for part in parts)
    return Notice(text, "bad" if is_bad else "warn" if details else "good", details)


def _ring_without(zone: ZoneDetails) -> Iterator[Notice]:
    if loss := zone.ring_disks:
        text = "All ring disks would keep working" if loss.harmless else "Some ring disks may stop"
        yield Notice(text, "good" if loss.harmless else "bad", [f"{line[0].upper()}{line[1:]}." for line in loss.lines])


def _tiles(zone: Zone, compute: ZoneDetails | None) -> Iterator[Tile]:
    fragment_bytes = sum(disk.fragments.size_bytes for disk in zone.disks)
    note = f"{zone.share:.0%} of all replicas"
    if fragment_bytes:
        note += f", {size_text(fragment_bytes)} of fragments"
    down = sum(disk.figures is None for disk in zone.disks)
    size = Size(sum(disk.used_bytes for disk in zone.disks))
    yield Tile("Data on devices that are up" if down else "Data", size, note)
    if compute:
        yield Tile("Servers", len(compute.servers), f"{size_text(compute.room.needed_memory_mib << 20)} of memory")
        yield Tile("Volumes", len(compute.volumes), Size(sum(one.record.size_bytes for one in compute.volumes)))


def _contents(zone: ZoneDetails) -> Iterator[Block]:
    yield Table(
        zone.servers,
        {
            "Server": lambda one: Link(one.record.name, "/servers/show", {"name": one.record.id}),
            "Project": lambda one: one.record.project,
            "State": lambda one: one.silence or (one.stall.label if one.stall else one.record.state.value),
            "Host": lambda one: one.host,
        },
        title="Servers",
        empty="No servers.",
        name="server_",
    )
    yield Table(
        zone.volumes,
        {
            "Volume": lambda one: Link(one.record.name, "/volumes/show", {"name": one.record.id}),
            "Project": lambda one: one.record.project,
            "Size": lambda one: Size(one.record.size_bytes),
            "Attached to": lambda one: one.server,
        },
        title="Volumes",
        empty="No volumes.",
        name="volume_",
    )


_DRAIN_FORM: Final = Form(intro="All servers move to other zones, with their disks. The hosts take no new ones.")


@routes.action("/topology/drain", "Move servers away", CLOUD_ADMIN, form=_DRAIN_FORM, danger=True)
async def drain(visit: Visit) -> Done:
    name = visit.exact("name")
    return Done(f"Moving the servers out of {zone_label(name)}", task_id=(await visit.ask(DrainZone(name))).task_id)


@routes.action("/topology/enable", "Enable hosts", CLOUD_ADMIN)
async def enable(visit: Visit) -> Done:
    await visit.ask(EnableZone(visit.exact("name")))
    return Done(f"The hosts of {zone_label(visit.exact('name'))} take servers")
