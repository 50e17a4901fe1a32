"""Volumes, their snapshots, and volume types."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.backups import backups_of
from ringstead.api.console.cloud.new_server import CONVERSIONS, STORAGES
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.placement import placement
from ringstead.api.console.cloud.safety import (
    HEADING,
    copy_tables,
    encryption_facts,
    safety_cell,
    safety_fact,
    safety_notices,
)
from ringstead.api.console.cloud.server_actions import snapshot_form
from ringstead.api.console.cloud.things import key_of, link, select, target
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Block,
    Button,
    Cell,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import pairs, pairs_field, words
from ringstead.settings.sizes import exact_size, size_text
from scheduler.answers.storage import VolumeDetails, VolumeWork
from scheduler.drivers.limits import RATE_MAX
from scheduler.drivers.replication import RING_SR
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.records.types import VolumeState
from scheduler.requests import storage, volumes
from scheduler.requests.base import Request
from scheduler.requests.servers import PreviewVolume
from scheduler.transactions.display_names import displayed

routes = Routes()

_TABS: Final = (Link("Volumes", "/volumes"), Link("Volume types", "/volumes/types"))
_ACTIONS: Final = tuple(
    f"/volumes/{verb}"
    for verb in ["attach", "detach", "extend", "snapshot", "backup", "copy", "move", "encrypt", "edit", "delete"]
)


def _offers(volume: VolumeDetails, path: str) -> bool:
    verb, state = path.rpartition("/")[2], volume.record.state
    if verb == "delete":
        return not volume.server
    if verb == "encrypt" and volume.record.sr_id != RING_SR:
        return False
    needs = {"attach": VolumeState.AVAILABLE, "move": VolumeState.AVAILABLE, "detach": VolumeState.IN_USE}
    return volume.task is None and state is needs.get(verb, state) and state in needs.values()


def _server_link(volume: VolumeDetails) -> Cell:
    return volume.server and Link(volume.server, "/servers/show", {"name": volume.record.server_id})


@routes.page("/volumes", "Volumes", cloud("volume.list"), menu=Menu("Compute", "circle-stack", 20))
async def all_volumes(visit: Visit) -> Page:
    table = Table(
        await visit.ask(volumes.ListVolumes(things.scope(visit))),
        {
            "Name": lambda one: link(one.record, "/volumes/show"),
            **things.project_column(visit),
            "State": lambda one: things.state_cell(one.record.state, one.task),
            "Size": lambda one: Size(one.record.size_bytes),
            "Attached to": _server_link,
            "Zone": lambda one: zone_label(one.zone),
            "Type": lambda one: one.record.type,
            HEADING: lambda one: safety_cell(one.safety),
        },
        empty="This project has no volumes yet. A volume is a disk that outlives its server.",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
        offers=_offers,
    )
    blocks = await with_hint(visit, table, volumes.ListVolumes, "volumes", "/volumes/show")
    return Page("Volumes", blocks, buttons=things.list_buttons(visit, "/volumes/create"), tabs=_TABS)


@routes.page("/volumes/show", "Volume", cloud("volume.show"))
async def show(visit: Visit) -> Page:
    volume = await visit.ask(volumes.ShowVolume(*things.shown(visit)))
    record, key = volume.record, key_of(volume.record)
    facts: dict[str, Cell] = {
        "Size": Size(record.size_bytes),
        "Attached to": volume.server and (_server_link(volume), record.device),
        "Zone": zone_label(volume.zone),
        "Type": record.type,
        HEADING: safety_fact(volume.safety),
        **encryption_facts([volume.safety] if volume.safety else [], volume.plain_parts),
        "Metadata": ", ".join(f"{name} = {value}" for name, value in record.metadata.items()),
        "Project": record.project,
        "Created": Time(record.created_s),
        "ID": Code(record.id),
    }
    snapshots = Table(
        volume.snapshots,
        {"Name": displayed, "Size": lambda one: Size(one.size_bytes), "Taken": lambda one: Time(one.created_s)},
        title="Snapshots",
        empty="No snapshots.",
        key=lambda one: {**key, "snapshot": one.id},
        actions=["/volumes/copy", "/volumes/snapshot/delete"],
    )
    blocks: list[Block] = [Notice("Something went wrong", "bad", [record.fault])] if record.fault else []
    blocks += [*safety_notices(volume.safety), Facts("", facts), *copy_tables([volume.safety] if volume.safety else [])]
    blocks += [snapshots, await backups_of(visit, record, "/volumes/backup")]
    return volume_page(volume, [*blocks, await things.history(visit, record)])


def volume_page(volume: VolumeDetails, blocks: list[Block]) -> Page:
    """One of the volume's tabs."""
    record, key = volume.record, key_of(volume.record)
    return Page(
        displayed(record),
        blocks,
        tabs=[Link("Overview", "/volumes/show", key), Link("Metrics", "/volumes/metrics", key)],
        subtitle=(things.state_cell(record.state, volume.task), record.description),
        buttons=[
            Button(path, {**key, "leave": "1" * path.endswith("delete")}) for path in _ACTIONS if _offers(volume, path)
        ],
        crumbs=[Link("Volumes", "/volumes")],
    )


async def _begin(visit: Visit, verb: str, operation: Request[VolumeWork], go: str = "") -> Done:
    work = await visit.ask(operation)
    return Done(f"{verb} {displayed(work.volume.record)}", task_id=work.task_id, go=go)


async def _place_fields(visit: Visit, no_type: str) -> list[Field]:
    types = {one.name: one.name for one in await visit.ask(storage.ListVolumeTypes())}
    return [
        select("near", "Within reach of server", {"": "Any"} | await things.server_choices(visit, with_parts=True)),
        select("zone", "Zone", await things.zone_choices(visit)),
        select("type", "Type", {"": no_type} | types, advanced=not types),
    ]


async def _create_form(visit: Visit) -> Form:
    taken = [displayed(one.record) for one in await visit.ask(volumes.ListVolumes(visit.project))]
    fields = [
        things.new_id_field(),
        things.name_field(things.free_name("volume", taken)),
        Field("size", "Size", value="10 GiB", required=True),
        *await _place_fields(visit, "Any"),
        select("image", "Content", {"": "Empty"} | await things.image_choices(visit), advanced=True),
        Field("bootable", "Servers can boot from it, even if it is empty", "checkbox", advanced=True),
        select("storage", "Storage", STORAGES, advanced=True),
    ]
    return Form(fields, preview="/volumes/preview")


def _wanted(visit: Visit) -> volumes.CreateVolume:
    return volumes.CreateVolume(
        visit.text("new_name"),
        visit.project,
        visit.size_bytes("size"),
        notes=Notes(visit.text("new_name")),
        with_others=False,
        bootable=visit.flag("bootable"),
        **{name: visit.text(name, "") for name in ("zone", "type", "image", "near", "storage", "id")},
    )


@routes.query("/volumes/preview", cloud(PreviewVolume.action))
async def preview(visit: Visit) -> Sequence[Block]:
    new = _wanted(visit)
    operation = PreviewVolume(new.name, new.project, new.size_bytes, new.zone, new.type, new.near, new.storage)
    return await placement(visit, operation, {"volumes": 1, "disk_bytes": new.size_bytes})


@routes.action("/volumes/create", "Create volume", cloud("volume.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    return await _begin(visit, "Create", _wanted(visit))


@routes.action("/volumes/copy", "Copy to new volume", cloud("volume.create"), form=Form([things.name_field()]))
async def copy(visit: Visit) -> Done:
    (source, project), name, snapshot = target(visit), visit.text("new_name"), visit.exact("snapshot", "")
    operation = volumes.CreateVolume(
        name, project, source="" if snapshot else source, snapshot=snapshot, notes=Notes(name)
    )
    return await _begin(visit, "Create", operation)


async def _attach_form(visit: Visit) -> Form:
    if visit.path == "/volumes/attach":
        other = select("server", "Server", await things.server_choices(visit))
    else:
        other = select("volume", "Detached volume", await things.volume_choices(visit))
    options = [Field("read_only", "Read-only", "checkbox"), Field("ephemeral", "Delete it with the server", "checkbox")]
    return Form([other, *options], "If the server's host can't reach the volume, the volume is moved first.")


@routes.action("/volumes/attach", "Attach", cloud("volume.attach"), form=_attach_form)
@routes.action("/servers/attach", "Attach volume", cloud("volume.attach"), form=_attach_form)
async def attach(visit: Visit) -> Done:
    """The query names one of the two, and the form the other."""
    name, project = target(visit)
    operation = volumes.AttachVolume(
        visit.text("volume", name),
        project,
        visit.text("server", name),
        read_only=visit.flag("read_only"),
        delete_with_server=visit.flag("ephemeral"),
        bring=True,
    )
    return await _begin(visit, "Attach", operation)


_DETACH: Final = Form(intro="Unmount it in the guest first.")


@routes.action("/volumes/detach", "Detach", cloud("volume.detach"), form=_DETACH, bulk=True)
async def detach(visit: Visit) -> Done:
    return await _begin(visit, "Detach", volumes.DetachVolume(*target(visit)))


async def _extend_form(visit: Visit) -> Form:
    size = exact_size((await visit.ask(volumes.ShowVolume(*target(visit)))).record.size_bytes)
    return Form([Field("size", "New size", value=size, required=True)], "Grow the file system in the guest afterwards.")


@routes.action("/volumes/extend", "Extend", cloud("volume.extend"), form=_extend_form, bulk=True)
async def extend(visit: Visit) -> Done:
    return await _begin(visit, "Extend", volumes.ExtendVolume(*target(visit), visit.size_bytes("size")))


async def _sr_choices(visit: Visit) -> things.Choices:
    return {one.id: f"{one.name} ({one.pool})" for one in await visit.ask(storage.ListStorage())}


async def _move_form(visit: Visit) -> Form:
    srs = [select("sr", "Storage repository", {"": "Any"} | await _sr_choices(visit))] if visit.admin else []
    return Form([*await _place_fields(visit, "As it is"), *srs, select("storage", "Storage", CONVERSIONS)])


@routes.action("/volumes/move", "Move", cloud("volume.move"), form=_move_form, bulk=True)
async def move(visit: Visit) -> Done:
    place = {name: visit.text(name, "") for name in ("zone", "near", "sr", "storage")}
    return await _begin(visit, "Move", volumes.MoveVolume(*target(visit), type=visit.text("type", "") or None, **place))


async def _edit_form(visit: Visit) -> Form:
    record = (await visit.ask(volumes.ShowVolume(*target(visit)))).record
    fields = [
        things.name_field(displayed(record)),
        Field("description", "Description", value=record.description),
        pairs_field("metadata", "Metadata", record.metadata),
        Field("bootable", "Servers can boot from it", "checkbox", value=record.bootable),
    ]
    return Form(fields, submit="Save")


@routes.action("/volumes/edit", "Edit", cloud("volume.set"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    labels = Labels(metadata=pairs(visit, "metadata"), clear_metadata=True)
    notes = Notes(visit.text("new_name"), visit.text("description", ""), labels)
    await visit.ask(volumes.SetVolume(*target(visit), notes, visit.flag("bootable")))
    return Done(f"Saved {notes.name}")


@routes.action("/volumes/snapshot", "Take snapshot", cloud("volume.snapshot"), form=snapshot_form, bulk=True)
async def snapshot(visit: Visit) -> Done:
    return await _begin(visit, "Snapshot of", volumes.SnapshotVolume(*target(visit), visit.text("new_name")))


@routes.action("/volumes/snapshot/delete", "Delete snapshot", cloud("volume.snapshot-delete"), danger=True)
async def delete_snapshot(visit: Visit) -> Done:
    operation = volumes.DeleteVolumeSnapshot(*target(visit), visit.exact("snapshot"))
    return await _begin(visit, "Delete a snapshot of", operation)


_DELETE: Final = Form(intro="Its data and snapshots are deleted for good. Backups stay.")


@routes.action("/volumes/delete", "Delete", cloud("volume.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return await _begin(visit, "Delete", volumes.DeleteVolume(*target(visit)), url("/volumes") * visit.flag("leave"))


# ---------------------------------------------------------------------------------------------------------------- types

_SET_TYPES: Final = cloud("volume-type.set", in_project=False)


@routes.page("/volumes/types", "Volume types", _SET_TYPES)
async def types(visit: Visit) -> Page:
    srs = await visit.ask(storage.ListStorage())
    table = Table(
        await visit.ask(storage.ListVolumeTypes()),
        {
            "Name": lambda one: one.name,
            "Storage repositories": lambda one: ", ".join(sr.name for sr in srs if one.name in sr.types),
            "Free": lambda one: Size(sum(sr.free_bytes for sr in srs if one.name in sr.types)),
            "IOPS": lambda one: one.iops or "No limit",
            "Bandwidth": lambda one: f"{size_text(one.bytes_per_s)}/s" if one.bytes_per_s else "No limit",
        },
        empty="No types. A type, such as ssd, lets users choose among storage repositories.",
        key=lambda one: {"name": one.name},
        actions=["/volumes/types/edit", "/volumes/types/delete"],
    )
    return Page("Volumes", [table], buttons=[Button("/volumes/types/create", primary=True)], tabs=_TABS)


async def _type_form(visit: Visit) -> Form:
    old = {one.name: one for one in await visit.ask(storage.ListVolumeTypes())}.get(visit.exact("name", ""))
    fields = [
        Field(
            "srs",
            "Storage repositories",
            "checkboxes",
            choices=await _sr_choices(visit),
            value=old.sr_ids if old else (),
        ),
        Field("tags", "And all with one of these tags", value=", ".join(old.tags) if old else ""),
        Field(
            "iops", "IOPS limit", value=str(old.iops or "") if old else "", help="For each volume. Empty means none."
        ),
        Field(
            "bandwidth",
            "Bandwidth limit",
            value=exact_size(old.bytes_per_s or None) if old else "",
            help="Per second and volume, such as 100 MiB. Empty means none.",
        ),
    ]
    return Form(fields if old else [things.name_field(), *fields], submit="Save")


@routes.action("/volumes/types/create", "Create type", _SET_TYPES, form=_type_form)
@routes.action("/volumes/types/edit", "Edit", _SET_TYPES, form=_type_form)
async def set_type(visit: Visit) -> Done:
    existing = visit.path.endswith("/edit")
    name = visit.text("name" if existing else "new_name")
    srs, tags = tuple(visit.all("srs")), words(visit, "tags")
    if not srs and not tags:
        raise Refused("Choose a storage repository, or enter a tag.", field="srs")
    limits = visit.integer("iops", 0, most=RATE_MAX), visit.size_bytes("bandwidth", 0)
    await visit.ask(storage.SetVolumeType(name, srs, tags, existing, *limits))
    return Done(f"Saved type {name}")


@routes.action("/volumes/types/delete", "Delete", cloud("volume-type.delete", in_project=False), danger=True, bulk=True)
async def delete_type(visit: Visit) -> Done:
    return Done(f"Deleted type {(await visit.ask(storage.DeleteVolumeType(visit.exact('name')))).name}")
