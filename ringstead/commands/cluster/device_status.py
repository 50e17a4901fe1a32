"""The devices of a ring, asked over the wire what they say of themselves: for `ringstead status` and `ringstead device`.

They are asked over the same connections that proxies use, so a device that is called up is one that proxies reach. What
does not answer is shown as down, not waited for.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ringstead.commands.figures import size_text
from ringstead.commands.output import zone_text
from ringstead.errors import ClusterDown
from ringstead.processes.control import ask

if TYPE_CHECKING:
    from rich.table import Table

    from proxy.monitoring.health.bodies import Census
    from proxy.store.replicas.cluster import Cluster
    from ring.topology import Device
    from ringstead.settings.config import ProxyConfig
    from storage_node.wire.operations import Statistics

ASK_TIMEOUT_S: Final = 5.0
PROCESS_TIMEOUT_S: Final = 0.5
"""Processes are asked one after another, and some may hang."""


@dataclass(frozen=True)
class DeviceStatus:
    id: int
    region: int
    zone: int
    node: str
    port: int
    name: str
    up: bool
    fenced: str
    """Why it takes no writes until it is released; empty while it does."""
    full: str
    """Why it takes no data for want of room; empty while there is enough."""
    filling: bool
    """It was made anew, or lost something: what it has not got does not count until the replicator has filled it."""
    total_bytes: int
    free_bytes: int
    used_bytes: int
    """By logs and blobs."""
    objects: int
    containers: int
    rows: int
    corrupt: int
    """Reads that found wrong bytes, since its process started."""
    title: str = ""
    """What people call it: its name, behind its node where there are several."""
    closed: str = ""
    """Why its process can't open it; empty where it is open, or where that is not known."""
    fragments: int = 0
    """The objects that are fragments. Estimated from a sample, if there are many."""
    fragment_bytes: int = 0

    @property
    def well(self) -> bool:
        """Whether it is up and takes writes. One that is being filled does, and is on its way."""
        return self.up and not self.fenced and not self.full

    @property
    def state(self) -> tuple[str, str]:
        """Its state in a word, and that word's colour."""
        if not self.up:
            return "down", "red"
        if self.fenced:
            return "fenced", "red"
        if self.full:
            return "full", "yellow"
        return ("filling", "yellow") if self.filling else ("up", "green")

    @property
    def remarks(self) -> list[str]:
        """Sentences about what an operator should know."""
        said = []
        title = self.title or self.name
        if self.closed:
            said.append(f"{title} can't be opened, and is tried again by itself: {self.closed}")
        if self.fenced:
            there = f" on {self.node}" if title != self.name else ""
            said.append(
                f"{title} takes no writes: {self.fenced} (`ringstead device release {self.name}`{there} ends that)"
            )
        elif self.full:
            said.append(f"{title} is full: {self.full}")
        if self.filling:
            said.append(f"{title} is being filled from the other replicas (`ringstead daemon replicator`)")
        if self.corrupt:
            said.append(f"{title} found {self.corrupt} damaged reads since it started")
        return said


async def ask_devices(cluster: Cluster) -> list[DeviceStatus]:
    """All devices of the rings in force, by region, zone and id; asked at once."""
    from proxy.monitoring.health.asking import ask_statistics
    from proxy.monitoring.health.census import CensusTaker
    from proxy.store.store import ObjectStore

    devices = device_statuses(cluster, await ask_statistics(cluster, ASK_TIMEOUT_S))
    up = [device.id for device in devices if device.up]
    return with_fragments(devices, await CensusTaker(ObjectStore(cluster)).take(up, sizes=True))


def device_statuses(cluster: Cluster, answers: Mapping[int, Statistics | None]) -> list[DeviceStatus]:
    """What devices have answered; None: nothing."""
    from proxy.monitoring.health.names import Names

    devices = [cluster.replicas[number].device for number in answers]
    names = Names(devices)
    found = [_status_of(device, names.device(device), answers[device.id]) for device in devices]
    return sorted(found, key=lambda device: (device.region, device.zone, device.id))


def with_fragments(devices: Sequence[DeviceStatus], census: Census) -> list[DeviceStatus]:
    """The devices, and the fragments that each holds. No estimate exceeds what the device has counted."""
    held = [(device, census.held_by(device.id)) for device in devices]
    return [
        replace(
            device,
            fragments=min(device.objects, own.fragment_count),
            fragment_bytes=min(device.used_bytes, own.size_bytes),
        )
        for device, own in held
    ]


def with_reasons(
    devices: Sequence[DeviceStatus], settings: ProxyConfig, not_open: Collection[int] = ()
) -> list[DeviceStatus]:
    """The same, and why devices of this machine are down, where their processes know.

    `not_open` are the ids of devices that other nodes run without.
    """
    hint = "its node runs without it (not mounted?); `ringstead status` there says why"
    devices = [replace(one, closed=hint) if not one.up and one.id in not_open else one for one in devices]
    if all(device.up or device.node != settings.node for device in devices):
        return list(devices)
    closed: dict[str, str] = {}
    for path in sorted(Path(settings.socket_dir).glob("*.control")):
        with suppress(ClusterDown):
            closed |= ask(path, "status", timeout_s=PROCESS_TIMEOUT_S).get("closed", {})
    return [
        device if device.up or device.node != settings.node else replace(device, closed=closed.get(device.name, ""))
        for device in devices
    ]


def _status_of(device: Device, title: str, figures: Statistics | None) -> DeviceStatus:
    place = (device.id, device.region, device.zone, device.node, device.port, device.name)
    if figures is None:
        return DeviceStatus(*place, False, "", "", False, 0, 0, 0, 0, 0, 0, 0, title)
    return DeviceStatus(
        *place,
        True,
        figures.fenced,
        figures.full,
        bool(figures.filling),
        figures.total_bytes,
        figures.free_bytes,
        figures.log_bytes + figures.blob_bytes,
        figures.object_count,
        figures.container_count,
        figures.row_count,
        figures.corrupt,
        title,
    )


def require_one_up(devices: Sequence[DeviceStatus], start_command: str = "up") -> None:
    """Raise ClusterDown where no device answers."""
    if not any(device.up for device in devices):
        raise ClusterDown(f"no device answers; is the cluster running? (`ringstead {start_command}`)")


def device_table(devices: Sequence[DeviceStatus]) -> Table:
    from rich.table import Table

    table = Table(box=None, pad_edge=False, header_style="bold")
    if any(device.fragments for device in devices):
        table.caption = f"OBJECTS include fragments: about {sum(device.fragments for device in devices):,} in all"
        table.caption_justify = "left"
        table.caption_style = "none"
    for heading in ("ZONE", "DEVICE", "ADDRESS", "STATE", "USED", "FREE", "OBJECTS", "CONTAINERS"):
        table.add_column(heading, justify="right" if heading in ("USED", "FREE", "OBJECTS", "CONTAINERS") else "left")
    for device in devices:
        state, colour = device.state
        figures = [size_text(device.used_bytes), size_text(device.free_bytes)]
        figures += [f"{device.objects:,}", f"{device.containers:,}"]
        table.add_row(
            zone_text(f"r{device.region}z{device.zone}"),
            device.name,
            f"{device.node}:{device.port}",
            f"[{colour}]{state}[/]",
            *(figures if device.up else []),
        )
    return table
