"""The disks of the object store: their state, fencing, and changes that lead to a plan on the ring's page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from ring.device_classes import class_text, device_class, is_bodies_only, weight_of
from ringstead.api.console.cluster.drives import drive_blocks
from ringstead.api.console.cluster.ring_changes import approval_form, approve
from ringstead.api.console.cluster.ring_plans import (
    NODES,
    ONE_MACHINE,
    RingChangePlan,
    directory_of,
    is_node,
    plan_of_nodes,
    with_topology,
)
from ringstead.api.console.cluster.storage_policies import suggestions
from ringstead.api.console.cluster.survey import Disk, inquire, order, survey
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Block,
    Button,
    Code,
    Done,
    Field,
    Form,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.node.planning import holders
from ringstead.one_machine.layout import DEVICE_WEIGHT, ZONES_MAX
from scheduler.formats.public_names import zone_label

routes = Routes()

REASON_CHARS_MAX: Final = 200
_CLASSES: Final = {"": "None", "ssd": "ssd", "hdd": "hdd"}
_PLAN_FIRST: Final = "You see the plan before any data moves."


@routes.page("/devices", "Devices", ADMIN, menu=Menu("Object store", "circle-stack", 20))
async def devices(visit: Visit) -> Page:
    blocks: list[Block] = [disk_table(visit, (await survey(visit)).disks)]
    blocks += await suggestions(visit)
    if is_node(visit):
        advice = "To add a disk, run this on its machine. Then approve the plan."
        blocks.append(
            Notice(advice, details=[Code("ringstead node add-disk PATH")], buttons=[Button("/nodes"), Button("/ring")])
        )
    blocks += await drive_blocks(visit)
    buttons = [Button("/devices/add", primary=True)]
    return Page("Devices", blocks, subtitle="The disks of the object store.", buttons=buttons)


def disk_table(visit: Visit, disks: Sequence[Disk], title: str = "") -> Table[Disk]:
    """Return a table of the disks with their actions. Only a device's own machine can fence it."""

    def offers(disk: Disk, path: str) -> bool:
        if path not in ("/devices/fence", "/devices/release"):
            return path != ("/devices/refill" if weight_of(disk.device) else "/devices/drain")
        if disk.figures is None or disk.device.node != visit.backend.proxy.node:
            return False
        return bool(disk.figures.fenced) == (path == "/devices/release")

    return Table(
        disks,
        {
            "Device": lambda disk: disk.title,
            "Zone": lambda disk: zone_label(disk.zone),
            "State": lambda disk: (disk.state, disk.figures.fenced or disk.figures.full if disk.figures else ""),
            "Weight": lambda disk: f"{weight_of(disk.device):g}",
            **({"Class": lambda disk: class_text(disk.device)} if any(class_text(one.device) for one in disks) else {}),
            "Objects": lambda disk: disk.figures.object_count if disk.figures else "",
            "Data": lambda disk: Size(disk.used_bytes) if disk.figures else "",
            "File system": lambda disk: disk.usage,
        },
        title=title,
        empty="No devices.",
        key=lambda disk: {"name": disk.title},
        actions=[
            "/devices/weight",
            "/devices/class",
            "/devices/drain",
            "/devices/refill",
            "/devices/release",
            "/devices/fence",
            "/devices/remove",
        ],
        offers=offers,
    )


async def _disk(visit: Visit) -> Disk:
    name = visit.exact("name")
    for disk in (await survey(visit)).disks:
        if disk.title == name:
            return disk
    raise Refused(f"There is no device {name}.", 404)


def _weight_field(weight: float) -> Field:
    help_ = "Its share of the data, relative to the others. 0 empties it."
    return Field("weight", "Weight", "number", value=f"{weight:g}", required=True, help=help_)


async def _add_form(visit: Visit) -> Form:
    zones = [disk.device.zone for disk in (await survey(visit)).disks]
    choices = {str(zone): f"z{zone}" for zone in zones}
    if max(zones) < ZONES_MAX:
        choices[str(max(zones) + 1)] = f"z{max(zones) + 1} (new)"
    zone = Field("zone", "Zone", "select", value=str(min(zones, key=zones.count)), choices=choices)
    return Form(
        [zone, _weight_field(DEVICE_WEIGHT)], f"It is a folder in {directory_of(visit).devices_dir}. {_PLAN_FIRST}"
    )


@routes.action("/devices/add", "Add device", ONE_MACHINE, form=_add_form)
async def add(visit: Visit) -> Done:
    zone, weight = visit.integer("zone", least=1, most=ZONES_MAX), visit.number("weight")
    device = await with_topology(visit, lambda changes: changes.add(zone, weight))
    return Done(f"Added {device.name} to the plan", go=url("/ring"))


async def _weight_form(visit: Visit) -> Form:
    return Form([_weight_field(weight_of((await _disk(visit)).device))], _PLAN_FIRST)


@routes.action("/devices/weight", "Change weight", ONE_MACHINE, form=_weight_form)
async def set_weight(visit: Visit) -> Done:
    name, weight = (await _disk(visit)).device.name, visit.number("weight")
    await with_topology(visit, lambda changes: changes.set_weight(name, weight))
    return Done(f"Planned the weight {weight:g} for {name}", go=url("/ring"))


async def _class_form(visit: Visit) -> Form:
    device = (await _disk(visit)).device
    only = "It gets no records or listings, only the bodies of storage policies."
    fields = [
        Field("class", "Class", "select", value=device_class(device), choices=_CLASSES),
        Field("bodies_only", "Bodies only", "checkbox", value=is_bodies_only(device), help=only),
    ]
    return Form(fields, _PLAN_FIRST)


@routes.action("/devices/class", "Change class", ONE_MACHINE, form=_class_form)
async def set_class(visit: Visit) -> Done:
    name, chosen = (await _disk(visit)).device.name, visit.choice("class", _CLASSES, "")
    await with_topology(visit, lambda changes: changes.set_class(name, chosen, bodies_only=visit.flag("bodies_only")))
    return Done(f"Planned the class of {name}", go=url("/ring"))


@routes.action("/devices/remove", "Remove", ONE_MACHINE, form=Form(intro=_PLAN_FIRST), danger=True)
async def remove(visit: Visit) -> Done:
    disk = await _disk(visit)
    holds = disk.device.id in holders(visit.backend.cluster.rings)
    if holds and disk.figures is not None and not disk.figures.fenced:
        raise Refused(f"{disk.title} works and holds data. Change its weight to 0 and move the data first.", 409)
    await with_topology(visit, lambda changes: changes.remove(disk.device.name))
    return Done(f"Planned the removal of {disk.title}", go=url("/ring"))


async def _drain_plan(visit: Visit) -> RingChangePlan | None:
    return await plan_of_nodes(visit, (await _disk(visit)).device, undo=visit.path == "/devices/refill")


async def _drain_form(visit: Visit) -> Form:
    return approval_form(visit, await _drain_plan(visit))


@routes.action("/devices/drain", "Move data away", NODES, form=_drain_form)
@routes.action("/devices/refill", "Use again", NODES, form=_drain_form)
async def drain(visit: Visit) -> Done:
    return Done(await approve(visit, await _drain_plan(visit)), go=url("/ring"))


_FENCE_FORM: Final = Form(
    [Field("reason", "Reason")], "The device refuses writes until you release it. Reads continue."
)


@routes.action("/devices/fence", "Fence", ADMIN, form=_FENCE_FORM, danger=True)
async def fence(visit: Visit) -> Done:
    reason = visit.text("reason", "")
    if len(reason) > REASON_CHARS_MAX:
        raise Refused(f"Use at most {REASON_CHARS_MAX} characters.", field="reason")
    return Done(f"Fenced {await _tell(visit, 'fence', reason=reason)}")


@routes.action("/devices/release", "Release", ADMIN)
async def release(visit: Visit) -> Done:
    return Done(f"Released {await _tell(visit, 'release')}")


async def _tell(visit: Visit, operation: str, **arguments: str) -> str:
    """Give an order to the process that serves the device; -> the device's title."""
    disk, settings = await _disk(visit), visit.backend.proxy
    if disk.device.node != settings.node:
        raise Refused(f"{disk.title} is on another machine. Use the console of {disk.device.node}.", 409)
    for path in await trio.Path(settings.socket_dir).glob("*.control"):
        if disk.device.name in (await inquire(visit.backend, path.stem)).get("devices", ()):
            await order(visit, path.stem, operation, name=disk.device.name, **arguments)
            return disk.title
    raise Refused(f"The process of {disk.title} does not answer.", 503)
