"""How full the storage of servers and volumes is."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence

from ringstead.api.console.cloud.disk_encryption import ring_encryption_facts
from ringstead.api.console.cloud.meters import size_meter
from ringstead.api.console.cloud.safety import HEADING, safety_cell
from ringstead.api.console.cloud.things import link, state_badge
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Beside,
    Block,
    Cell,
    Code,
    Facts,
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
from scheduler.answers.hosts import StorageUsage
from scheduler.drivers.replication import RING_SR
from scheduler.pools.safety.words import storage_answer
from scheduler.requests.hosts import ListHosts
from scheduler.requests.stats import ListStorageUsage
from scheduler.requests.volumes import ListVolumes

FULL_SHARE = 0.9
"""The threshold of the alert RingsteadStorageFull."""
HOSTS_NAMED_MAX = 3

routes = Routes()


def usage_columns() -> dict[str, Callable[[StorageUsage], Cell]]:
    return {
        "Storage": lambda one: Link(one.storage.name, "/storage/show", {"name": one.storage.id}),
        "Kind": _kind,
        "Used": lambda one: size_meter(one.used_bytes, one.storage.size_bytes),
        "Promised": lambda one: Size(one.promised_bytes),
    }


def _kind(usage: StorageUsage) -> str:
    return f"{'shared' if usage.storage.shared else 'local'}, {usage.type}"


def _survival(usage: StorageUsage) -> str:
    sr = usage.storage
    return storage_answer(copies=sr.copies, shared=sr.shared, is_store=sr.is_store)


def _hosts(usage: StorageUsage, names: Mapping[str, str]) -> tuple[Link, ...]:
    found = (Link(names[key], "/hosts/show", {"name": key}) for key in usage.storage.host_ids if key in names)
    return tuple(sorted(found, key=lambda host: host.text))


def _warnings(usages: Sequence[StorageUsage]) -> Iterator[Notice]:
    if full := [one for one in usages if one.used_bytes > FULL_SHARE * one.storage.size_bytes]:
        advice = (
            "Guests cannot write to thin disks on full storage. Move or delete volumes and snapshots, or add storage."
        )
        yield Notice("Storage is nearly full", "bad", [tuple(map(usage_columns()["Storage"], full)), advice])


@routes.page("/storage", "VM storage", CLOUD_ADMIN, menu=Menu("Virtualization", "chart-pie", 45))
async def storage(visit: Visit) -> Page:
    found = await visit.ask(ListStorageUsage())
    names = {host.id: host.name for host in await visit.ask(ListHosts())}
    volumes = Counter(volume.record.sr_id for volume in await visit.ask(ListVolumes()))

    def hosts(one: StorageUsage) -> Cell:
        reached = _hosts(one, names)
        return f"{len(reached)} hosts" if len(reached) > HOSTS_NAMED_MAX else reached or "none"

    own = [one for one in found if one.storage.copies == 1]  # the ring's room is that of its stores
    size_bytes, used_bytes = sum(one.storage.size_bytes for one in own), sum(one.used_bytes for one in own)
    tiles = [
        Tile("Size", Size(size_bytes), f"Repositories: {len(found)}"),
        Tile("Used", Size(used_bytes), f"{size_text(max(0, size_bytes - used_bytes))} free"),
        Tile("Promised", Size(sum(one.promised_bytes for one in found)), "If every disk were full"),
    ]
    columns = {"Pool": lambda one: one.storage.pool, "Hosts": hosts, "Volumes": lambda one: volumes[one.storage.id]}
    table = Table(
        found,
        {**usage_columns(), **columns, "Disks survive a host": _survival},
        empty="No storage yet. Add a pool to see its storage.",
    )
    subtitle = "Where the disks of servers and volumes are."
    return Page("VM storage", [*_warnings(found), Beside(tiles), table], subtitle=subtitle)


@routes.page("/storage/show", "Storage repository", CLOUD_ADMIN)
async def show(visit: Visit) -> Page:
    usage = next((one for one in await visit.ask(ListStorageUsage()) if one.storage.id == visit.exact("name")), None)
    if usage is None:
        raise Refused("No pool has this storage repository.", 404)
    sr = usage.storage
    space: dict[str, Cell] = {
        "Used": size_meter(usage.used_bytes, sr.size_bytes),
        "Promised": Size(usage.promised_bytes),
        "Room for new disks": Size(sr.free_bytes),
    }
    place: dict[str, Cell] = {
        "Kind": _kind(usage),
        "Disks survive a host": _survival(usage),
        "Pool": sr.pool,
        "Hosts": _hosts(usage, {host.id: host.name for host in await visit.ask(ListHosts())}),
        "Volume types": ", ".join(sr.types),
        "ID": Code(sr.id),
    }
    volumes = Table(
        [one for one in await visit.ask(ListVolumes()) if one.record.sr_id == sr.id],
        {
            "Name": lambda one: link(one.record, "/volumes/show"),
            "Project": lambda one: one.record.project,
            "State": lambda one: state_badge(one.record.state),
            "Size": lambda one: Size(one.record.size_bytes),
            "Server": lambda one: one.server,
            HEADING: lambda one: safety_cell(one.safety),
        },
        title="Volumes",
        empty="No volumes are here.",
    )
    blocks: list[Block] = [*_warnings([usage]), Beside([Facts("Space", space), Facts("Storage", place)])]
    if sr.id == RING_SR:
        blocks.append(await ring_encryption_facts(visit))
    return Page(sr.name, [*blocks, volumes], crumbs=[Link("VM storage", "/storage")])
