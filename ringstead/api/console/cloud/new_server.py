"""The form for a new server. It can be sent as it opens, and shows where the server would go."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.hardware import chosen_hardware, hardware_fields, iso_field
from ringstead.api.console.cloud.placement import placement
from ringstead.api.console.cloud.things import select
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Block, Done, Field, Form, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks.ports import NewNic
from scheduler.records.types import LEAVE_ZONE, Firmware
from scheduler.requests.guests import ListKeyPairs
from scheduler.requests.images import ListFlavors, ListTemplates
from scheduler.requests.pools import ListPools
from scheduler.requests.servers import CreateServer, ListGroups, PreviewServer

routes = Routes()

_BLANK: Final = "Other install media"
_NO_IMAGES: Final = "There are no images yet, so this server gets an empty disk. Upload one under Images."
CONVERSIONS: Final = {
    "": "As it is",
    "ring": "Convert to the ring",
    "local": "Convert to local storage, which is not encrypted",
}
STORAGES: Final = {
    "": "The cluster's default",
    "ring": "Ring: three copies in three zones",
    "local": "Local to the host",
    "shared": "Shared",
}


async def first_boot_fields(visit: Visit, *, preselect: bool = False) -> list[Field]:
    """What `first_boot` reads. Only a project's single key is preselected: of several, some are other people's."""
    keys = {one.name: one.name for one in await visit.ask(ListKeyPairs(things.project_of(visit)))}
    return [
        Field("keys", "SSH keys", "checkboxes", choices=keys, value=list(keys) if preselect and len(keys) == 1 else []),
        Field("user_data", "User data", "textarea", help="A #cloud-config document or a script.", advanced=True),
    ]


def first_boot(visit: Visit) -> FirstBoot:
    text = visit.text("user_data", "")
    return FirstBoot(key_pairs=tuple(visit.all("keys")), user_data=f"{text}\n".encode() if text else b"")


def leave_zone_field(*, value: bool = False, advanced: bool = False) -> Field:
    """The field that `leave_zone` reads."""
    label, note = "May leave its zone", "During a failure or maintenance, if its zone has no room. It returns later."
    return Field("leave_zone", label, "checkbox", value=value, help=note, advanced=advanced)


def leave_zone(visit: Visit) -> dict[str, str]:
    return {LEAVE_ZONE: "true"} if visit.flag("leave_zone") else {}


def _unnamed_network(visit: Visit, networks: things.Choices) -> things.Choices:
    """What a server gets that names no network, where that is not one of `networks`."""
    if visit.admin:
        return {"": "The pool's default"}
    return {} if networks else {"": "None: this project has no network yet"}


async def _form(visit: Visit) -> Form:
    if not (flavors := await things.flavor_choices(visit)):
        raise Refused("There is no flavor (size of server) yet. An administrator creates one on the tab Flavors.", 409)
    images, networks = await things.image_choices(visit), await things.network_choices(visit)
    groups = {
        one.record.id: f"{one.record.name} ({one.record.policy})" for one in await visit.ask(ListGroups(visit.project))
    }
    filters = await things.security_group_choices(visit)
    volumes = await things.volume_choices(visit)
    templates = {one.name: one.name for one in await visit.ask(ListTemplates("" if visit.admin else visit.project))}
    if visit.admin and not templates and not any(pool.inventory for pool in await visit.ask(ListPools())):
        # No pool has answered yet, and the server would wait for one.
        templates = {_BLANK: _BLANK}
    blank = _BLANK if _BLANK in templates and not images else ""
    fields = [
        things.new_id_field(),
        things.name_field(things.free_name("server", (await things.server_choices(visit)).values())),
        select("image", "Image", images | {"": "None"}, visit.exact("name", next(iter(images), ""))),
        select("flavor", "Flavor", flavors),
        select("network", "Network", networks | _unnamed_network(visit, networks), next(iter(networks), "")),
        *await first_boot_fields(visit, preselect=True),
        select("zone", "Zone", await things.zone_choices(visit), advanced=True),
        leave_zone_field(advanced=True),
        Field("disk", "Root disk", help="Such as 40 GiB. Empty means the flavor's size.", advanced=True),
        select("storage", "Storage", STORAGES, advanced=True),
        select("boot_volume", "Boot from a volume instead", {"": "No"} | volumes, advanced=True),
        select("template", "Clone a pool's template instead", {"": "No"} | templates, blank, advanced=bool(images)),
        Field("volumes", "Volumes to attach", "checkboxes", choices=volumes, advanced=True),
        Field("addresses", "Fixed address", advanced=True),
        Field("security_groups", "Security groups", "checkboxes", choices=filters, advanced=True),
        select("group", "Server group", {"": "None"} | groups, advanced=True),
        select("firmware", "Firmware", things.FIRMWARES, advanced=True),
        *hardware_fields("As the image says", advanced=True),
        await iso_field(visit, "drivers_iso", "Drivers CD", advanced=True),
        Field("tags", "Tags", help="Separated by commas.", advanced=True),
        Field("stopped", "Do not start it", "checkbox", advanced=True),
    ]
    return Form(fields, "" if images else _NO_IMAGES, preview="/servers/preview")


def _wanted(visit: Visit) -> NewServer:
    network, addresses = visit.text("network", ""), words(visit, "addresses")
    template, boot_volume = visit.text("template", ""), visit.text("boot_volume", "")
    if addresses and not network:
        raise Refused("A fixed address needs a network with a subnet.", field="addresses")
    return NewServer(
        visit.text("new_name"),
        visit.project,
        visit.text("flavor"),
        image="" if template or boot_volume else visit.text("image", ""),
        template=template,
        boot_volume=boot_volume,
        zone=visit.text("zone", ""),
        group=visit.text("group", ""),
        volumes=tuple(visit.all("volumes")),
        disk_bytes=visit.size_bytes("disk", 0),
        stopped=visit.flag("stopped"),
        storage=visit.text("storage", ""),
        id=visit.text("id", ""),
        first_boot=first_boot(visit),
        firmware=things.member_of(visit, "firmware", Firmware),
        hardware=chosen_hardware(visit),
        drivers_iso=visit.text("drivers_iso", ""),
        labels=Labels(words(visit, "tags"), leave_zone(visit)),
        cards=(NewNic(network, addresses),) if network else (),
        security_groups=tuple(visit.all("security_groups")),
        any_name=True,
    )


@routes.query("/servers/preview", cloud(PreviewServer.action))
async def preview(visit: Visit) -> Sequence[Block]:
    wanted, needs = _wanted(visit), {"servers": 1}
    for flavor in await visit.ask(ListFlavors()):
        if flavor.name == wanted.flavor:
            disk_bytes = 0 if wanted.boot_volume else wanted.disk_bytes or flavor.disk_bytes
            needs |= {"vcpus": flavor.vcpus, "memory_mib": flavor.memory_mib, "disk_bytes": disk_bytes}
    return await placement(visit, PreviewServer(wanted), needs)


@routes.action("/servers/create", "Create server", cloud(CreateServer.action), form=_form)
async def create(visit: Visit) -> Done:
    work = await visit.ask(CreateServer(_wanted(visit)))
    page = url("/servers/show", things.key_of(work.server.record))
    return Done(f"Create {visit.text('new_name')}", go=page, task_id=work.task_id)
