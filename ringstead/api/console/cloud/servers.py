"""The list of servers, the pages of one, and server groups."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.backups import backups_of
from ringstead.api.console.cloud.meters import cpu_cell, memory_cell
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.recovery import recovery_notice
from ringstead.api.console.cloud.safety import (
    HEADING,
    copy_tables,
    encryption_facts,
    safety_cell,
    safety_fact,
    safety_notices,
)
from ringstead.api.console.cloud.server_actions import ACTIONS, RESTARTS, offers
from ringstead.api.console.cloud.things import key_of, link, state_badge
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Form,
    Link,
    Meter,
    Notice,
    Page,
    Size,
    Table,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.counts import count_text
from ringstead_common.duration_text import short_duration
from scheduler.answers.networks import QosPolicyDetails
from scheduler.answers.servers import ServerDetails
from scheduler.drivers.metrics import Load
from scheduler.drivers.stalls import Stall
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.networks.operations.status import NicStatus, ServerStatus
from scheduler.networks.protection import policy_of
from scheduler.pools.safety.disks import worst
from scheduler.records.network.networks import Direction, Protection
from scheduler.records.types import LEAVE_ZONE, ServerRecord, ServerState
from scheduler.requests.ports import ListPorts
from scheduler.requests.qos_policies import ListQosPolicies
from scheduler.requests.servers import CreateGroup, DeleteGroup, ListGroups, ShowServer, SummarizeServers
from scheduler.requests.stats import ListServerStats
from scheduler.service.server_details import silence_of, stall_of
from scheduler.tasks.task_names import work_text
from scheduler.transactions.display_names import displayed

routes = Routes()

_LIST_TABS: Final = (
    Link("Servers", "/servers"),
    Link("Server groups", "/servers/groups"),
    Link("Flavors", "/servers/flavors"),
)
_TABS: Final = {
    "Overview": "/servers/show",
    "Metrics": "/servers/metrics",
    "Console": "/servers/console",
    "Log": "/servers/log",
    "Snapshots and backups": "/servers/copies",
}
_SILENCES: Final = {
    "dead": "Its host does not answer",
    "silent": "Its host does not answer, but may still run it",
    "fenced": "Its host is switched off",
    "unverified": "Its host's certificate cannot be verified",
    "pool down": "Its pool does not answer",
    "VM missing": "Its VM was not found in any pool",
    "disk missing": "Its disk was not found in any pool",
}
_POLICIES: Final = {
    "anti-affinity": "Always on different hosts",
    "soft-anti-affinity": "On different hosts if possible",
    "affinity": "Always on one host",
    "soft-affinity": "On one host if possible",
}


def server_state(record: ServerRecord, silence: str, stall: Stall | None) -> Badge:
    """A server that can't be seen, or that waits, must not look healthy."""
    if stall and not silence:
        return Badge(stall.label, "bad")
    if _awaits_file(record) and not silence:
        return Badge("importing", "warn")
    words = {"dead": "host down", "silent": "host silent", "fenced": "host fenced"}
    return Badge(words.get(silence, silence), "bad") if silence else state_badge(record.state)


def _awaits_file(record: ServerRecord) -> bool:
    return record.state is ServerState.BUILDING and bool(record.options.importing)


def list_page(table: Block, buttons: Sequence[Button]) -> Page:
    return Page("Servers", [table], buttons=buttons, tabs=_LIST_TABS)


@routes.page("/servers", "Servers", cloud("server.list"), menu=Menu("Compute", "server", 10))
async def servers(visit: Visit) -> Page:
    admin, pools = visit.admin, things.pools_of(visit).links
    loads = {one.id: one.load for one in await visit.ask(ListServerStats(things.scope(visit)))}

    def state(one: ServerSummary) -> Cell:
        if one.work:
            return Meter(one.progress, work_text(one.work), progress=True)
        marks = {"locked": one.record.locked_by, "rescue": one.record.rescue_image, "out of zone": one.record.left_zone}
        return (
            server_state(one.record, silence_of(one.record, pools), stall_of(one.record, pools)),
            *(Badge(mark) for mark, on in marks.items() if on),
        )

    def safety(one: ServerSummary) -> Cell:
        pool = pools.get(one.record.pool_id)
        disk = worst(disks.of_server(one.record.id)) if pool and (disks := pool.disks()) else None
        return safety_cell(disk if admin else disk and disk.without_hosts())

    def load(one: ServerSummary) -> Load | None:
        return None if silence_of(one.record, pools) else loads.get(one.record.id)

    def cpu(one: ServerSummary) -> Cell:
        return cpu_cell(load(one), one.record.vcpus) or count_text(one.record.vcpus, "vCPU")

    def memory(one: ServerSummary) -> Cell:
        return memory_cell(load(one), size_bytes := one.record.memory_mib << 20) or size_text(size_bytes)

    found = await visit.ask(SummarizeServers(things.scope(visit)))
    table = Table(
        found,
        {
            "Name": lambda one: link(one.record, "/servers/show"),
            **things.project_column(visit),
            "State": state,
            "Addresses": lambda one: tuple(Code(each.address) for each in one.addresses),
            "CPU": cpu,
            "Memory": memory,
            "Place": lambda one: ("" if one.record.left_zone else zone_label(one.zone), one.host if admin else ""),
            HEADING: safety,
            **({"Tags": lambda one: ", ".join(one.record.tags)} if any(one.record.tags for one in found) else {}),
        },
        empty="No servers yet.",
        key=lambda one: key_of(one.record),
        actions=ACTIONS,
        offers=lambda one, path: offers(one.record, path, busy=bool(one.work), admin=admin),
    )
    page = list_page(table, things.list_buttons(visit, "/servers/create", "/servers/import", "/servers/adopt"))
    blocks = await with_hint(visit, table, SummarizeServers, "servers", "/servers/show")
    return replace(page, blocks=blocks, scripts=["server-import.js"])


def server_page(visit: Visit, server: ServerDetails, blocks: Sequence[Block]) -> Page:
    record, key, admin = server.record, key_of(server.record), visit.admin
    paths = [path for path in ACTIONS if offers(record, path, busy=server.task is not None, admin=admin)]
    return Page(
        displayed(record),
        [*_notices(server), *blocks],
        subtitle=(server_state(record, server.silence, server.stall), record.description),
        buttons=[
            Button(path, {**key, "leave": "1" * path.endswith("delete")})
            for path in paths
            if path not in _TABS.values()
        ],
        crumbs=[Link("Servers", "/servers")],
        tabs=[Link(text, path, key) for text, path in _TABS.items()],
    )


def _notices(server: ServerDetails) -> Iterator[Notice]:
    record = server.record
    if server.task:
        yield Notice("A task is running", "busy", [things.state_cell(record.state, server.task), server.task.error])
    if server.silence:
        stays = server.not_restarted and f"It is not restarted elsewhere: {server.not_restarted}."
        yield Notice(_SILENCES[server.silence], "bad", [f"When it was last seen, it was {record.state.value}.", stays])
    elif server.stall:
        yield Notice(f"It is {server.stall.label}", "bad", [f"{server.stall.text[:1].upper()}{server.stall.text[1:]}."])
    if server.recovery:
        yield recovery_notice("It cannot restart elsewhere", record.project, server.recovery)
    yield from safety_notices(worst(server.disk_safety))
    if record.fault:
        yield Notice("Something went wrong", "bad", [record.fault])
    if server.status and server.status.filter_problem:
        yield Notice("Its security groups may not be in effect", "bad", [server.status.filter_problem])
    if record.left_zone:
        yield Notice(f"It has left zone {zone_label(record.zone)}, and returns when a host there can take it.")
    elif record.home_host:
        yield Notice("It was moved for the maintenance of its host, and returns afterwards.")
    if _awaits_file(record):
        advice = "If the upload broke off, import the same file with the same options again, or delete the server."
        yield Notice("Its import is not finished", "warn", [advice])
    if record.rescue_image:
        yield Notice(f"It runs the rescue system {record.rescue_image}", "warn")
    if server.outdated_secure_boot:
        command = Code(
            shlex.join(["ringstead", "server", "update-secure-boot", record.name, "--project", record.project])
        )
        advice = "New boot loaders may not start. Stop it, and have an operator run this command:"
        yield Notice("Its secure boot lacks the certificates of 2023", "warn", [advice, command])
    if record.locked_by:
        yield Notice("The server is locked: only administrators can change it.", details=[record.locked_reason])


@routes.page("/servers/show", "Server", cloud("server.show"))
async def show(visit: Visit) -> Page:
    server, _ = await visit.ask(ShowServer(*things.shown(visit)))
    record, status, key = server.record, server.status or ServerStatus(), key_of(server.record)
    filtered = any(nic.protection == Protection.SECURITY_GROUPS.value for nic in status.cards)
    nic_buttons = []
    if things.has_libvirt(visit) and any(nic.port_id for nic in status.cards):
        nic_buttons.append(Button("/networks/trace", key))
    if filtered:
        nic_buttons.append(Button("/servers/security-groups", key))
    nic_buttons.append(Button("/servers/card/add", key))
    nics = Table(
        status.cards,
        {
            "Network": lambda nic: (
                Link(nic.network, "/networks/show", {"name": nic.network_id}) if nic.network_id else nic.network
            ),
            "Addresses": lambda nic: tuple(
                Code(address.partition("/")[0], copy=True)
                for address in (*(nic.addresses or nic.reported), *nic.floating)
            ),
            "MAC": lambda nic: Code(nic.mac),
            **await _port_columns(visit, record),
        },
        title="NICs",
        empty="No NICs.",
        key=lambda nic: {**key, "card": nic.mac},
        actions=["/servers/card/remove"],
        buttons=nic_buttons,
        name="card-",
    )
    volumes = Table(
        server.volumes,
        {
            "Name": lambda one: link(one, "/volumes/show"),
            "Device": lambda one: one.device,
            "Size": lambda one: Size(one.size_bytes),
            "When the server is deleted": lambda one: "deleted too" if one.delete_with_server else "kept",
        },
        title="Volumes",
        empty="No volumes are attached.",
        key=key_of,
        actions=["/volumes/extend", "/volumes/detach"],
        buttons=[Button("/servers/attach", key)],
        name="volume-",
    )
    return server_page(
        visit,
        server,
        [
            _facts(visit, server, status),
            nics,
            volumes,
            *copy_tables(server.disk_safety),
            await things.history(visit, record),
        ],
    )


async def _port_columns(visit: Visit, server: ServerRecord) -> dict[str, Callable[[NicStatus], Cell]]:
    """Each NIC's protection, and its address pairs and bandwidth limits if any NIC has some."""
    ports = await visit.ask(ListPorts(server.project, server.id))
    unguarded = {port.record.id for port in ports if not port.record.port_security}
    pairs = {port.record.id: tuple(Code(address) for _, address in port.record.address_pairs) for port in ports}
    policy_ids = {port.record.id: policy_of(port.record, port.network) for port in ports}

    def protection(nic: NicStatus) -> Cell:
        if nic.port_id in unguarded:
            return Badge("port security off", "warn")
        return ", ".join(nic.security_groups) or nic.protection

    columns: dict[str, Callable[[NicStatus], Cell]] = {"Protection": protection}
    if any(pairs.values()):
        columns["May also send from"] = lambda nic: pairs.get(nic.port_id, ())
    if any(policy_ids.values()):
        texts = {"": "none"} | {
            one.record.id: _limits_text(one) for one in await visit.ask(ListQosPolicies(server.project))
        }
        columns["Bandwidth limit"] = lambda nic: texts.get(policy_ids.get(nic.port_id, ""), "set by an administrator")
    return columns


def _limits_text(policy: QosPolicyDetails) -> str:
    ways = {Direction.INGRESS: "in", Direction.EGRESS: "out"}
    limits = [f"{each.rate_kbps / 1000:,g} Mbit/s {ways[each.direction]}" for each in policy.limits if each.rate_kbps]
    return ", ".join(limits) or "none"


def _facts(visit: Visit, server: ServerDetails, status: ServerStatus) -> Block:
    record = server.record
    host = Link(f"{server.host} in pool {server.pool}", "/hosts/show", {"name": record.host_id})
    devices = {
        "Hardware": record.options.hardware.summary(),
        "Machine type": server.machine_type,
        "CD": record.iso,
        "Drivers CD": record.options.drivers_iso,
    }
    machine: dict[str, Cell] = {
        "Flavor": f"{record.flavor} ({things.hardware(record.vcpus, record.memory_mib)})",
        "Root disk": "a volume" if record.boots_from_volume else Size(record.disk_bytes),
        **{f"{kind.name.title()} disk": Size(size_bytes) for kind, size_bytes in record.flavor_disks.items()},
        HEADING: safety_fact(worst(server.disk_safety), named=len({disk.text for disk in server.disk_safety}) > 1),
        **encryption_facts(server.disk_safety, server.plain_parts),
        "Image": server.image or record.template,
        **{label: text for label, text in devices.items() if text},
        "Zone": zone_label(server.zone),
        **({"Host": server.host and host} if visit.admin else {}),
        "Guest": status.guest_system,
        "Guest tools": status.guest_tools,
        "Uptime": "" if status.uptime_s is None else short_duration(status.uptime_s),
    }
    if last := server.failover:
        way = f"from {last.from_host} to {last.to_host}" if visit.admin else ""
        machine["Last failover"] = state_badge(last.state), Time(last.began_s), way
    settings: dict[str, Cell] = {
        "Starts automatically": RESTARTS[record.restart.value],
        "May leave its zone": "Yes" if record.may_leave_zone or not record.zone else "No",
        "Key pairs": ", ".join(server.key_pairs),
        "Server group": server.group,
        "Tags": ", ".join(record.tags),
        "Metadata": ", ".join(f"{name} = {value}" for name, value in record.metadata.items() if name != LEAVE_ZONE),
        "Project": record.project,
        "Created": Time(record.created_s),
        "ID": Code(record.id),
    }
    resize, edit = (Button(f"/servers/{verb}", key_of(record)) for verb in ("resize", "edit"))
    buttons = [resize]
    if any(disk.copies for disk in server.disk_safety):
        buttons.append(Button("/servers/encrypt", key_of(record)))
    return Beside([Facts("Machine", machine, buttons), Facts("Settings", settings, [edit])])


@routes.page("/servers/copies", "Snapshots and backups", cloud("server.show"))
async def copies(visit: Visit) -> Page:
    server, snapshots = await visit.ask(ShowServer(*things.shown(visit)))
    key = key_of(server.record)
    table = Table(
        sorted(snapshots, key=lambda one: -one.created_s),
        {"Name": displayed, "Taken": lambda one: Time(one.created_s)},
        title="Snapshots",
        empty="No snapshots.",
        key=lambda one: {**key, "snapshot": one.name},
        actions=["/servers/clone", "/servers/snapshot/revert", "/servers/snapshot/delete"],
        buttons=[Button("/servers/snapshot", key)],
    )
    return server_page(visit, server, [table, await backups_of(visit, server.record, "/servers/backup")])


@routes.page("/servers/groups", "Server groups", cloud("group.list"))
async def groups(visit: Visit) -> Page:
    table = Table(
        await visit.ask(ListGroups(things.scope(visit))),
        {
            "Name": lambda one: one.record.name,
            **things.project_column(visit),
            "Policy": lambda one: _POLICIES[one.record.policy],
            "Servers": lambda one: tuple(link(server.record, "/servers/show") for server in one.servers),
        },
        empty="No groups. A group keeps its servers apart, or together.",
        key=lambda one: key_of(one.record),
        actions=["/servers/groups/delete"],
    )
    page = list_page(table, things.list_buttons(visit, "/servers/groups/create"))
    return replace(page, blocks=await with_hint(visit, table, ListGroups, "server groups"))


_GROUP: Final = Form([things.name_field(), things.select("policy", "Its servers run", _POLICIES)])


@routes.action("/servers/groups/create", "Create group", cloud("group.create"), form=_GROUP)
async def create_group(visit: Visit) -> Done:
    group = await visit.ask(CreateGroup(visit.text("new_name"), visit.project, visit.text("policy")))
    return Done(f"Created group {group.name}")


@routes.action("/servers/groups/delete", "Delete", cloud("group.delete"), danger=True, bulk=True)
async def delete_group(visit: Visit) -> Done:
    return Done(f"Deleted group {(await visit.ask(DeleteGroup(*things.target(visit)))).name}")
