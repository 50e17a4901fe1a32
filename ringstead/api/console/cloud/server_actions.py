"""What can be done with a server, and in which state each action is offered. The cloud service has the last word."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.hardware import chosen_hardware, hardware_fields, iso_field
from ringstead.api.console.cloud.new_server import (
    CONVERSIONS,
    STORAGES,
    first_boot,
    first_boot_fields,
    leave_zone,
    leave_zone_field,
)
from ringstead.api.console.cloud.things import select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Done, Field, Form, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import pairs, pairs_field, words
from scheduler.answers.servers import ServerDetails, ServerWork
from scheduler.drivers.hypervisor import PowerAction
from scheduler.formats.public_names import zone_label
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.server_operations import POWER_STATES
from scheduler.networks.ports import NewNic
from scheduler.records.types import LEAVE_ZONE, ServerRecord, ServerState
from scheduler.requests import networks, security_groups, server_changes, servers
from scheduler.requests.base import Request
from scheduler.requests.hosts import ListHosts
from scheduler.requests.images import CaptureImage
from scheduler.requests.server_changes import ChangeCd, ChangeHardware
from scheduler.requests.servers import CloneServer
from scheduler.service.compute.hardware import LATEST
from scheduler.transactions.display_names import displayed

routes = Routes()

_UNSAVED: Final = Form(intro="The guest gets no warning, so unsaved data is lost.")
_POWER: Final = {
    "start": ("Start", PowerAction.START, None),
    "resume": ("Resume", PowerAction.RESUME, None),
    "stop": ("Shut down", PowerAction.SHUT_DOWN, Form(intro="The guest is asked to shut down.")),
    "reboot": ("Reboot", PowerAction.REBOOT, Form(intro="The guest is asked to restart.")),
    "pause": ("Pause", PowerAction.PAUSE, None),
    "suspend": ("Suspend", PowerAction.SUSPEND, None),
    "cut": ("Force off", PowerAction.CUT, _UNSAVED),
    "reset": ("Force reboot", PowerAction.RESET, _UNSAVED),
}
_CHANGES: Final = (
    "snapshot backup clone capture migrate resize confirm-resize revert-resize rebuild rescue unrescue eject"
)
ACTIONS: Final = tuple(
    f"/servers/{verb}"
    for verb in (
        "console",
        *_POWER,
        *_CHANGES.split(),
        "cd",
        "hardware",
        "rename",
        "lock",
        "unlock",
        "disown",
        "delete",
    )
)
RESTARTS: Final = {"after-failure": "After a failure", "always": "Whenever it is off", "never": "Never"}


def offers(server: ServerRecord, path: str, *, busy: bool, admin: bool) -> bool:
    verb = path.rpartition("/")[2]
    if verb == "console":
        return server.state in (ServerState.ACTIVE, ServerState.PAUSED)
    if verb in ("lock", "unlock"):
        return (verb == "unlock") == bool(server.locked_by) and (admin or server.locked_by != "admin")
    if server.locked_by and not admin:
        return False
    if verb == "delete" or busy:
        return verb == "delete"
    if verb in _POWER:
        return server.state in POWER_STATES[_POWER[verb][1]]
    needs = {
        "unrescue": server.rescue_image,
        "eject": server.iso,
        "hardware": server.state is ServerState.STOPPED and not server.rescue_image,
        "confirm-resize": server.resized_from,
        "revert-resize": server.resized_from,
    }
    return bool(needs.get(verb, not server.rescue_image)) and server.state in (ServerState.ACTIVE, ServerState.STOPPED)


async def _begin(visit: Visit, verb: str, operation: Request[ServerWork], go: str = "") -> Done:
    work = await visit.ask(operation)
    return Done(f"{verb} {displayed(work.server.record)}", task_id=work.task_id, go=go)


async def _server(visit: Visit) -> ServerDetails:
    return (await visit.ask(servers.ShowServer(*target(visit))))[0]


async def _switch(visit: Visit) -> Done:
    title, power, _ = _POWER[visit.path.rpartition("/")[2]]
    return await _begin(visit, title, servers.SwitchServer(*target(visit), power))


for _verb, (_title, _, _form) in _POWER.items():
    routes.action(f"/servers/{_verb}", _title, cloud("server.power"), form=_form, bulk=True)(_switch)


@routes.action("/servers/unrescue", "End rescue", cloud("server.unrescue"))
async def unrescue(visit: Visit) -> Done:
    return await _begin(visit, "End the rescue of", server_changes.UnrescueServer(*target(visit)))


@routes.action("/servers/eject", "Eject ISO", cloud("server.eject"))
async def eject(visit: Visit) -> Done:
    return await _begin(visit, "Eject the ISO of", server_changes.EjectIso(*target(visit)))


async def _cd_form(visit: Visit) -> Form:
    fields = [await iso_field(visit, "image", "ISO"), Field("drivers", "In the second drive, for drivers", "checkbox")]
    return Form(fields, "The CD that is in the drive is ejected.")


@routes.action("/servers/cd", "Change CD", cloud(ChangeCd.action), form=_cd_form)
async def change_cd(visit: Visit) -> Done:
    operation = ChangeCd(*target(visit), visit.text("image", ""), visit.flag("drivers"))
    return await _begin(visit, "Change the CD of", operation)


_HARDWARE: Final = Form(
    [*hardware_fields("As it is"), select("machine_type", "Machine type", {"": "As it is", LATEST: "The newest"})],
    "The guest needs drivers for the new devices. If it does not boot, change them back. "
    "Removing the TPM deletes its keys for good.",
)


@routes.action("/servers/hardware", "Change hardware", cloud(ChangeHardware.action), form=_HARDWARE)
async def change_hardware(visit: Visit) -> Done:
    return await _begin(visit, "Change the hardware of", ChangeHardware(*target(visit), chosen_hardware(visit)))


@routes.action("/servers/revert-resize", "Revert resize", cloud("server.resize-revert"))
async def revert_resize(visit: Visit) -> Done:
    return await _begin(visit, "Revert the resize of", server_changes.RevertResize(*target(visit)))


_DELETE: Final = Form(
    intro="The root disk, snapshots and volumes marked for deletion with the server are lost. Backups are kept."
)


@routes.action("/servers/delete", "Delete", cloud("server.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return await _begin(visit, "Delete", servers.DeleteServer(*target(visit)), url("/servers") * visit.flag("leave"))


async def _migrate_form(visit: Visit) -> Form:
    fields = [select("zone", "Zone", await things.zone_choices(visit))]
    if visit.may("host.list", in_project=False):
        hosts = {
            one.id: f"{one.name} ({zone_label(one.zone)})" for one in await visit.ask(ListHosts()) if one.state == "up"
        }
        fields.append(select("host", "Host", {"": "The best other one"} | hosts))
    fields.append(select("storage", "Storage", CONVERSIONS))
    return Form(fields, "A running server keeps running while it moves.")


@routes.action("/servers/migrate", "Migrate", cloud("server.migrate"), form=_migrate_form, bulk=True)
async def migrate(visit: Visit) -> Done:
    operation = servers.MigrateServer(*target(visit), *(visit.text(name, "") for name in ("host", "zone", "storage")))
    return await _begin(visit, "Migrate", operation)


async def _resize_form(visit: Visit) -> Form:
    flavor = select("flavor", "Flavor", {"": "As it is"} | await things.flavor_choices(visit))
    disk = Field("disk", "Root disk", help="Such as 40 GiB. A disk can only grow.")
    return Form([flavor, disk], "A running server is shut down and started again.")


@routes.action("/servers/resize", "Resize", cloud("server.resize"), form=_resize_form, bulk=True)
async def resize(visit: Visit) -> Done:
    operation = server_changes.ResizeServer(*target(visit), visit.text("flavor", ""), visit.size_bytes("disk", 0))
    return await _begin(visit, "Resize", operation)


@routes.action("/servers/confirm-resize", "Confirm resize", cloud("server.resize-confirm"))
async def confirm_resize(visit: Visit) -> Done:
    await visit.ask(server_changes.ConfirmResize(*target(visit)))
    return Done("The new flavor stays")


async def _image_form(intro: str, visit: Visit) -> Form:
    image = select("image", "Image", {"": "Its own"} | await things.image_choices(visit))
    return Form([image, *await first_boot_fields(visit)], intro)


_REBUILD: Final = partial(_image_form, "The root disk and any ephemeral disk are erased. Addresses and volumes stay.")
_RESCUE: Final = partial(_image_form, "The server restarts from this image, with its own disks attached.")


@routes.action("/servers/rebuild", "Rebuild", cloud("server.rebuild"), form=_REBUILD, danger=True)
async def rebuild(visit: Visit) -> Done:
    return await _begin(
        visit, "Rebuild", server_changes.RebuildServer(*target(visit), visit.text("image", ""), first_boot(visit))
    )


@routes.action("/servers/rescue", "Rescue", cloud("server.rescue"), form=_RESCUE)
async def rescue(visit: Visit) -> Done:
    return await _begin(
        visit, "Rescue", server_changes.RescueServer(*target(visit), visit.text("image", ""), first_boot(visit))
    )


async def _rename_form(visit: Visit) -> Form:
    return Form([things.name_field(displayed((await _server(visit)).record))], "The guest keeps its host name.")


@routes.action("/servers/rename", "Rename", cloud("server.rename"), form=_rename_form)
async def rename(visit: Visit) -> Done:
    return await _begin(
        visit, "Rename to", server_changes.RenameServer(*target(visit), visit.text("new_name"), any_name=True)
    )


async def _edit_form(visit: Visit) -> Form:
    server = (await _server(visit)).record
    fields = [
        Field("description", "Description", value=server.description),
        Field("tags", "Tags", value=", ".join(server.tags), help="Separated by commas."),
        pairs_field("metadata", "Metadata", {key: text for key, text in server.metadata.items() if key != LEAVE_ZONE}),
        select("restart", "Start it automatically", RESTARTS, server.restart.value),
        Field("start_order", "Start order", "number", value=str(server.start_order), help="Lower numbers start first."),
        leave_zone_field(value=server.may_leave_zone),
    ]
    return Form(fields, submit="Save")


@routes.action("/servers/edit", "Edit", cloud("server.set"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    operation = servers.SetServer(
        *target(visit),
        restart=visit.text("restart", ""),
        start_order=visit.integer("start_order", 0, least=-(2**31)),
        labels=Labels(
            words(visit, "tags"),
            {**pairs(visit, "metadata"), **leave_zone(visit)},
            clear_tags=True,
            clear_metadata=True,
        ),
        description=visit.text("description", ""),
    )
    return Done(f"Saved {displayed((await visit.ask(operation)).record)}")


_LOCK: Final = Form([Field("reason", "Reason")], "Only administrators can change or delete a locked server.")


@routes.action("/servers/lock", "Lock", cloud("server.lock"), form=_LOCK, bulk=True)
@routes.action("/servers/unlock", "Unlock", cloud("server.lock"), bulk=True)
async def lock(visit: Visit) -> Done:
    locked = visit.path == "/servers/lock"
    await visit.ask(servers.LockServer(*target(visit), locked, visit.text("reason", "")))
    return Done(f"{'Locked' if locked else 'Unlocked'} {displayed((await _server(visit)).record)}")


# ------------------------------------------------------------------------------------------------- snapshots and images


async def snapshot_form(visit: Visit) -> Form:
    name = f"{datetime.fromtimestamp(visit.backend.clock(), UTC):%Y-%m-%d-%H%M%S}"
    return Form(
        [things.name_field(name)], "A snapshot is on the same storage as its disk, so it does not replace a backup."
    )


@routes.action("/servers/snapshot", "Take snapshot", cloud("server.snapshot"), form=snapshot_form, bulk=True)
async def snapshot(visit: Visit) -> Done:
    return await _begin(visit, "Snapshot of", servers.SnapshotServer(*target(visit), visit.text("new_name")))


_REVERT: Final = Form(intro="All data written since this snapshot is lost.")


@routes.action("/servers/snapshot/revert", "Revert", cloud("server.revert"), form=_REVERT, danger=True)
async def revert(visit: Visit) -> Done:
    return await _begin(visit, "Revert", servers.RevertServer(*target(visit), visit.exact("snapshot")))


@routes.action("/servers/snapshot/delete", "Delete snapshot", cloud("server.snapshot-delete"), danger=True)
async def delete_snapshot(visit: Visit) -> Done:
    operation = servers.DeleteServerSnapshot(*target(visit), visit.exact("snapshot"))
    return await _begin(visit, "Delete a snapshot of", operation)


async def _clone_form(visit: Visit) -> Form:
    same = {"": "As the server"}
    volumes = Field("volumes", "Copy its attached volumes too", "checkbox", value=True)
    fields = [
        things.name_field(f"{(await _server(visit)).record.name[:50]}-clone"),
        select("zone", "Zone", await things.zone_choices(visit) | same),
        select("storage", "Storage", STORAGES | same),
    ]
    if not visit.text("snapshot", ""):
        fields.append(volumes)
    fields.append(Field("start", "Start the clone", "checkbox"))
    return Form(fields, "The clone is an independent copy, with new MAC and IP addresses.")


@routes.action("/servers/clone", "Clone", cloud("server.clone"), form=_clone_form)
async def clone(visit: Visit) -> Done:
    snapshot, zone, storage = (visit.text(name, "") for name in ("snapshot", "zone", "storage"))
    wanted = NewClone(visit.text("new_name"), snapshot, zone, storage, not visit.flag("volumes"), visit.flag("start"))
    return await _begin(visit, "Create clone", CloneServer(*target(visit), wanted), url("/servers"))


@routes.action("/servers/capture", "Save as image", cloud("image.capture"), form=Form([things.name_field()]))
async def capture(visit: Visit) -> Done:
    server, project = target(visit)
    work = await visit.ask(CaptureImage(visit.text("new_name"), project, server, "vhd"))
    return Done(f"Save image {work.image.name}", task_id=work.task_id)


# -------------------------------------------------------------------------------------------------------------- network


async def _nic_form(visit: Visit) -> Form:
    network = select("network", "Network", await things.network_choices(visit))
    address = Field("addresses", "Fixed address", help="Empty means any free one.")
    return Form([network, address], "Configure the new NIC in the guest afterwards.")


@routes.action("/servers/card/add", "Add NIC", cloud("server.nic-add"), form=_nic_form)
async def add_nic(visit: Visit) -> Done:
    nic = NewNic(visit.text("network"), words(visit, "addresses"), default_group=True)
    work = await visit.ask(networks.AddCard(*target(visit), nic))
    return Done(f"Add NIC {work.mac}", task_id=work.task_id)


@routes.action("/servers/card/remove", "Remove NIC", cloud("server.nic-remove"), danger=True)
async def remove_nic(visit: Visit) -> Done:
    work = await visit.ask(networks.RemoveCard(*target(visit), visit.exact("card")))
    return Done(f"Remove NIC {work.mac}", task_id=work.task_id)


async def _groups_of(visit: Visit) -> set[str]:
    status = (await _server(visit)).status
    return {name for nic in status.cards for name in nic.security_groups} if status else set()


async def _groups_form(visit: Visit) -> Form:
    choices = {name: name for name in (await things.security_group_choices(visit)).values()}
    return Form(
        [Field("groups", "Groups", "checkboxes", choices=choices, value=[*await _groups_of(visit)])], submit="Save"
    )


@routes.action("/servers/security-groups", "Security groups", cloud("server.security-groups"), form=_groups_form)
async def set_groups(visit: Visit) -> Done:
    before, after = await _groups_of(visit), set(visit.all("groups"))
    await visit.ask(security_groups.ChangeServerGroups(*target(visit), (*(after - before),), (*(before - after),)))
    return Done("Saved the security groups")


# ------------------------------------------------------------------------------------------------------------- adoption


async def _adopt_form(visit: Visit) -> Form:
    fields = [
        select("pool", "Pool", {host.pool: host.pool for host in await visit.ask(ListHosts())}),
        Field("vm", "Name or UUID of the VM", required=True),
        Field("new_name", "Name of the server", help="Empty means the VM's name."),
        Field("addresses", "Its addresses", help="Needed if the guest reports no addresses.", advanced=True),
        Field("groups", "Security groups", help="Separated by commas.", advanced=True),
    ]
    return Form(fields, "An existing VM becomes a server of this project, with its disks and NICs.")


@routes.action("/servers/adopt", "Adopt VM", cloud("server.adopt-vm", in_project=False), form=_adopt_form)
async def adopt(visit: Visit) -> Done:
    vm = (visit.text("pool"), visit.text("vm"), words(visit, "addresses"), words(visit, "groups"))
    return await _begin(visit, "Adopt", servers.AdoptVm(visit.text("new_name", ""), visit.project, *vm))


_DISOWN: Final = Form(
    [Field("release", "Release its addresses, although the guest may still use them", "checkbox")],
    "Ringstead forgets the server and its volumes. The VM stays in its pool as it is.",
)


@routes.action("/servers/disown", "Disown", cloud("server.disown", in_project=False), form=_DISOWN, danger=True)
async def disown(visit: Visit) -> Done:
    return await _begin(visit, "Disown", servers.DisownServer(*target(visit), visit.flag("release")), url("/servers"))
