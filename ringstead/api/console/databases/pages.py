"""The list of database instances, and an instance's overview, graphs and log."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.meters import size_meter
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of
from ringstead.api.console.cluster.load import SHORT_PERIODS, STYLES, database_charts, period_of
from ringstead.api.console.cluster.survey import as_sentence
from ringstead.api.console.databases import instance as shared
from ringstead.api.console.databases.instance import engine_text, instance_page, named_instance
from ringstead.api.console.databases.timeline import moment_text
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Custom,
    Facts,
    Link,
    Notice,
    Page,
    Size,
    Table,
    Tile,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import short_duration
from scheduler.answers.databases import DatabaseDetails
from scheduler.errors import ServiceError
from scheduler.formats.public_names import zone_label
from scheduler.records.applications.databases import RepositoryRecord
from scheduler.requests.databases import ListDatabaseRepositories, ListDatabases, ListDatastores, ShowDatabaseLog
from scheduler.requests.stats import ShowDatabaseStats

routes = Routes()

LOG_LINES: Final = 500
_DASH: Final = "\N{EN DASH}"


async def obstacle(visit: Visit) -> Notice | None:
    """Return a notice of why this cloud can't create an instance, or None if it can."""
    if not things.has_libvirt(visit):
        return Notice("Managed databases need libvirt hosts", details=["This cloud has none."])
    if not await visit.ask(ListDatastores()):
        remedy = ("An administrator builds it with", Code("ringstead database image", copy=True))
        return Notice("There is no database image yet", details=[remedy])
    return None


@routes.page("/databases", "Databases", cloud("database.list"), menu=Menu("Compute", "table-cells", 55))
async def all_instances(visit: Visit) -> Page:
    """List the instances, and the backups that have no instance."""
    instances = await visit.ask(ListDatabases(things.scope(visit)))
    notice = await obstacle(visit)
    table = Table(
        instances,
        {
            "Name": lambda one: things.link(one.record, "/databases/show"),
            **things.project_column(visit),
            "State": _state,
            "Version": lambda one: engine_text(one.record.engine, one.record.version),
            "Addresses": lambda one: tuple(Code(each) for each in (one.address, one.public_address) if each),
            "Flavor": lambda one: one.record.flavor,
            "Disk": _disk,
        },
        empty="No instances. An instance is a PostgreSQL server that can be restored to any moment.",
        key=lambda one: key_of(one.record),
        actions=shared.ACTIONS,
        offers=shared.offers,
    )
    blocks: list[Block] = [notice] if notice else []
    blocks += await with_hint(visit, table, ListDatabases, "databases")
    present = {one.record.id for one in instances}
    repositories = await visit.ask(ListDatabaseRepositories(things.scope(visit)))
    left = [one for one in repositories if one.id not in present]
    if left:
        blocks.append(_without_instance(visit, left))
    buttons = things.list_buttons(visit, "/databases/create")
    if notice:
        buttons = buttons[1:]  # the first one creates an instance
    return Page("Databases", blocks, buttons=buttons)


def _state(instance: DatabaseDetails) -> Cell:
    """Return the badge of an instance's state, followed by one for each problem that the state does not show."""
    badges = [shared.state_badge(instance)]
    for problem in instance.problems:
        if problem.kind != "down":
            _, label = shared.PROBLEMS[problem.kind]
            badges.append(Badge(label, "warn"))
    return tuple(badges)


def _disk(instance: DatabaseDetails) -> Cell:
    """Return a meter of how full the disk is, or its size if the guest has not told."""
    report = instance.record.report
    if report.capacity_bytes:
        return size_meter(report.used_bytes, report.capacity_bytes)
    return Size(instance.record.size_bytes)


def _without_instance(visit: Visit, repositories: list[RepositoryRecord]) -> Block:
    """Return the table of the backups whose instance is deleted, or is at another site."""
    return Table(
        repositories,
        {
            "Name": lambda one: things.link(one, "/databases/backups"),
            **things.project_column(visit),
            "Version": lambda one: engine_text(one.description.engine, one.description.version),
            "Restorable from": lambda one: moment_text(math.ceil(one.earliest_s)),
            "Restorable to": lambda one: moment_text(one.latest_s),
            "Deleted": lambda one: Badge("at another site") if one.is_replica else Time(one.description.deleted_s),
        },
        title="Backups without an instance",
        key=key_of,
        name="left-",
    )


@routes.page("/databases/show", "Database", cloud("database.show"))
async def show(visit: Visit) -> Page:
    """Show an instance's overview: its main figures, how to connect, and what it consists of."""
    instance = await named_instance(visit)
    tiles = _tiles(visit, instance)
    facts = Beside([_connection(instance), _facts(instance)])
    return instance_page(instance, [tiles, facts])


def _tiles(visit: Visit, instance: DatabaseDetails) -> Block:
    """Return the overview's tiles: connections, data, disk, and the age of the last restorable moment."""
    report = instance.record.report
    key = key_of(instance.record)
    latest_s = instance.repository.latest_s if instance.repository else 0
    age_s = max(0.0, visit.backend.clock() - latest_s)
    age = f"{short_duration(age_s)} ago" if latest_s else _DASH
    connections = f"{report.connection_count:,}" if instance.is_healthy else _DASH
    data = size_text(report.data_bytes) if instance.is_healthy else _DASH
    used = f"{report.used_bytes * 100 // report.capacity_bytes}% full" if report.capacity_bytes else _DASH
    return Beside(
        [
            Tile("Connections", Link(connections, "/databases/metrics", key)),
            Tile("Data", data),
            Tile("Disk", used, _disk(instance)),
            Tile("Last restorable moment", Link(age, "/databases/backups", key), moment_text(latest_s)),
        ]
    )


def _connection(instance: DatabaseDetails) -> Block:
    """Return the facts that a client needs to connect: addresses, port, certificate and a command."""
    record = instance.record
    key = key_of(record)
    facts: dict[str, Cell] = {
        "Host": instance.host_name and Code(instance.host_name, copy=True),
        "Address": instance.address and Code(instance.address, copy=True),
        "Floating IP": instance.public_address and Code(instance.public_address, copy=True),
        "Port": str(instance.port),
        "Network": Link(instance.network, "/networks/show", {"name": record.network_id}),
        "Allowed clients": tuple(map(Code, record.allowed)) or "nobody",
        "CA certificate": Link(shared.certificate_file(record), "/databases/download", key, "arrow-down-tray"),
        "Command": shared.connect_command(instance),
    }
    if instance.public_address:
        from_outside = replace(instance, host_name="", address=instance.public_address)
        facts["From outside"] = shared.connect_command(from_outside)
    return Facts("Connection", facts, [Button("/databases/access", key)])


def _facts(instance: DatabaseDetails) -> Block:
    """Return the facts of the instance itself: its size, copies, image, origin and parts."""
    record = instance.record
    source = record.source
    disk = size_text(record.size_bytes)
    if record.size_bytes_max > record.size_bytes:
        disk += f", grows up to {size_text(record.size_bytes_max)}"
    survival: dict[bool | None, Cell] = {
        True: Badge("survives its host", "good"),
        False: Badge("one copy", "warn"),
        None: "",
    }
    facts: dict[str, Cell] = {
        "Flavor": record.flavor,
        "Disk": disk,
        "Copies": instance.copies and (survival[instance.survives_host], as_sentence(instance.copies)),
        "Zone": zone_label(instance.zone),
        "Extensions": ", ".join(("contrib", *instance.extensions)),
    }
    if instance.newer_image:
        facts["Newer image"] = instance.newer_image
    if source.repository_id and source.is_copy:
        facts["Origin"] = f"A copy of {source.name}"
    elif source.repository_id:
        facts["Origin"] = f"{source.name} at {moment_text(source.moment_s)}"
    server = Link("Server", "/servers/show", {**key_of(record), "name": record.server_id})
    volume = Link("Volume", "/volumes/show", {**key_of(record), "name": record.volume_id})
    facts["Parts"] = (server, volume) if record.has_data else ()
    facts["Created"] = Time(record.created_s)
    facts["ID"] = Code(record.id)
    return Facts("Instance", facts)


@routes.page("/databases/download", "CA certificate", cloud("database.show"))
async def download_certificate(visit: Visit) -> Response:
    record = (await named_instance(visit)).record
    headers = {"Content-Disposition": f'attachment; filename="{shared.certificate_file(record)}"'}
    return Response(record.certificate, headers=headers, media_type="application/x-pem-file")


@routes.page("/databases/metrics", "Metrics", cloud(ShowDatabaseStats.action))
async def metrics(visit: Visit) -> Page:
    """Show the graphs of an instance's load over the chosen period."""
    instance = await named_instance(visit)
    period = period_of(visit)
    stats, series = await visit.ask(ShowDatabaseStats(instance.record.id, instance.record.project, period))
    blocks: list[Block] = list(database_charts(period, series))
    if stats.load is None:
        idle = Notice("No current measurements", details=["An instance is measured while its guest answers."])
        blocks.insert(0, idle)
    return replace(instance_page(instance, blocks), styles=STYLES, live=period in SHORT_PERIODS)


@routes.page("/databases/log", "Log", cloud(ShowDatabaseLog.action))
async def log(visit: Visit) -> Page:
    """Show the end of an instance's log. The page does not reload itself, because each view runs a program in the guest."""
    instance = await named_instance(visit)
    block: Block
    try:
        text = await visit.ask(ShowDatabaseLog(instance.record.id, instance.record.project, LOG_LINES))
    except ServiceError as error:
        block = Notice("There is no log to show", details=[as_sentence(str(error))])
    else:
        values = {"text": text, "label": f"The last {LOG_LINES} lines of the log"}
        block = Custom("console_log.html", values) if text else Notice("The log is empty")
    return replace(instance_page(instance, [block]), styles=["screen.css"], live=False)
