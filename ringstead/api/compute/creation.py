"""POST /servers, translated into `NewServer`. The answer waits for a host, so that no room or no quota is the answer."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from old_imports import renamed_in
from ringstead.api.compute.device_tags import disk_tag, nic_tag
from ringstead.api.compute.passwords import password_field, wanted_password
from ringstead.api.compute.versions import PREFIX, links, offered
from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.cloud import (
    GIB,
    references,
    wanted_zone,
    zone_label,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.storage import stored_type
from scheduler.drivers.traits import Traits
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.new_server import BlockDevice, DefaultNetwork, NewServer, is_root_device
from scheduler.lifecycle.servers.server_notes import ServerNotes
from scheduler.networks.ports import DEFAULT_GROUP, NewNic
from scheduler.requests.hosts import ListZones
from scheduler.requests.servers import CreateServer, DeleteServer

COUNT_MAX: Final = 100
USER_DATA_CHARS_MAX: Final = 65535
DISK_CONFIG: Final = "OS-DCF:diskConfig"
"""Horizon always sends it. As with Nova's libvirt driver, the guest grows its own partitions either way."""
NOTES: Final = ("accessIPv4", "accessIPv6", DISK_CONFIG)
UNUSED: Final[Json] = {"personality": []}
_FIELDS: Final = (
    "name",
    "imageRef",
    "flavorRef",
    "key_name",
    "adminPass",
    "user_data",
    "metadata",
    "config_drive",
    "availability_zone",
    "networks",
    "security_groups",
    "block_device_mapping",
    "block_device_mapping_v2",
    "min_count",
    "max_count",
    "return_reservation_id",
    *NOTES,
)

routes = Routes(PREFIX)
__getattr__ = renamed_in(__name__)


@routes.post("/servers", Rule.MEMBER)
async def _create(call: Call) -> Response:
    whole = (await call.body()).only("server", "os:scheduler_hints", "OS-SCH-HNT:scheduler_hints")
    body = whole.part("server")
    later = offered(call, body, description=19, tags=52, host=74, hypervisor_hostname=74)
    body.only(*_FIELDS, *later, **UNUSED)
    least = body.integer("min_count", 1, minimum=1, maximum=COUNT_MAX)
    most = body.integer("max_count", least, minimum=least, maximum=COUNT_MAX)
    wanted = _with_hints(whole, _new_server(call, body))
    await _check_buses(call, body, wanted.zone)
    names = [wanted.name] if most == 1 else [f"{wanted.name}-{number + 1}" for number in range(most)]
    notes = replace(server_notes(body), reservation_id=f"r-{secrets.token_hex(4)}")
    servers = [replace(wanted, name=name, notes=replace(notes, launch_index=index)) for index, name in enumerate(names)]
    only_reservation = body.flag("return_reservation_id", False)
    with references():
        first = await create_all(call, servers, least)
    if only_reservation:
        return json_response({"reservation_id": notes.reservation_id}, 202)
    view: Json = {
        "id": first,
        "links": links(call, f"servers/{first}"),
        DISK_CONFIG: "AUTO" if notes.auto_disk_config else "MANUAL",
        "security_groups": [{"name": name} for name in wanted.security_groups or [DEFAULT_GROUP]],
        **password_field(call, wanted.first_boot.password),
    }
    return json_response({"server": view}, 202, {"location": view["links"][0]["href"]})


def server_notes(body: Fields) -> ServerNotes:
    """The fields of `NOTES`. An empty or null address removes it."""
    ipv4, ipv6 = (body.text(name, "") if name in body else None for name in ("accessIPv4", "accessIPv6"))
    disk_config = body.choice(DISK_CONFIG, ("AUTO", "MANUAL", "auto", "manual"), "").upper()
    return ServerNotes(ipv4, ipv6, disk_config == "AUTO" if disk_config else None)


async def create_all(call: Call, servers: Sequence[NewServer], least: int) -> str:
    """Create as many of the servers as there is room for, but `least` or none. Returns the ID of the first."""
    made: list[str] = []
    try:
        for wanted in servers:
            if len(servers) > 1 and any(device.volume for device in wanted.block_devices):
                raise ApiError(400, "several servers can't share a volume; create one at a time")
            work = await call.ask(CreateServer(wanted))
            made.append(work.server.record.id)
    except ServiceError as error:
        if len(made) < least or error.kind not in (ErrorKind.QUOTA, ErrorKind.CAPACITY):
            for server_id in made:
                await call.ask(DeleteServer(server_id, call.project))
            raise
    return made[0]


def _new_server(call: Call, body: Fields) -> NewServer:
    if not body.text("name").strip():
        raise body.wrong("name", "must not be empty")
    image, root_tag, devices = _disks(call, body)
    zone, _, host = wanted_zone(body).partition(":")
    boot, metadata = replace(first_boot(body), password=wanted_password(call, body)), body.text_map("metadata")
    asks_for_drive = bool(body.values.get("config_drive")) and body.flag("config_drive")
    return NewServer(
        body.text("name"),
        call.project,
        flavor_reference(body),
        image=image,
        zone=zone,
        host=body.text("host", body.text("hypervisor_hostname", host.rpartition(":")[2])),
        first_boot=boot,
        config_drive=asks_for_drive or bool(metadata) or boot != FirstBoot(),
        labels=Labels(body.texts("tags"), metadata),
        cards=_nics(call, body),
        default_network=DefaultNetwork.PROJECT,
        no_network=body.values.get("networks") == "none",
        security_groups=_security_groups(body),
        block_devices=devices,
        root_tag=root_tag,
        description=body.text("description", ""),
        any_name=True,
    )


def flavor_reference(body: Fields) -> str:
    """`flavorRef` is an ID, a number or a URL."""
    value = body.values.get("flavorRef")
    return str(value) if isinstance(value, int) else body.text("flavorRef").rpartition("/")[2]


def first_boot(body: Fields) -> FirstBoot:
    """Key pair and user data."""
    user_data = body.binary("user_data", USER_DATA_CHARS_MAX)
    key_name = body.text("key_name", "")
    return FirstBoot(key_pairs=(key_name,) if key_name else (), user_data=user_data)


def _with_hints(whole: Fields, wanted: NewServer) -> NewServer:
    name = "os:scheduler_hints" if "os:scheduler_hints" in whole else "OS-SCH-HNT:scheduler_hints"
    hints = whole.part(name, required=False).only("group", "same_host", "different_host", "storage")
    same, different = (
        (hints.text(key),) if isinstance(hints.values.get(key), str) else hints.texts(key)
        for key in ("same_host", "different_host")
    )
    wanted = replace(wanted, storage=hints.text("storage", ""))
    return replace(wanted, group=hints.text("group", ""), same_host_as=same, different_host_from=different)


async def _check_buses(call: Call, body: Fields, zone: str) -> None:
    """The pool chooses the disk bus, so `disk_bus` is accepted only if every host of the wanted zone has that bus."""
    entries = [entry for entry in body.parts("block_device_mapping_v2") if entry.text("disk_bus", "")]
    if not entries:
        return
    zones = [each for each in await call.ask(ListZones()) if zone in ("", zone_label(each.zone))]
    buses = sorted({Traits(disk_prefix=prefix).disk_bus for each in zones for prefix in each.disk_prefixes})
    for entry in entries:
        if any(bus != entry.text("disk_bus") for bus in buses):
            raise entry.wrong(
                "disk_bus", f"is chosen by the host, and the hosts have {' or '.join(buses)}; leave it out"
            )


def _disks(call: Call, body: Fields) -> tuple[str, str, list[BlockDevice]]:
    """The image and the tag of the root disk, unless that is a volume, and the volumes."""
    image, root_tag = body.text("imageRef", ""), ""
    devices = [_older_volume(entry) for entry in body.parts("block_device_mapping")]
    if devices and body.parts("block_device_mapping_v2"):
        raise body.wrong("block_device_mapping", "can't be combined with block_device_mapping_v2; use one of them")
    for entry in body.parts("block_device_mapping_v2"):
        known = ("source_type", "destination_type", "uuid", "boot_index", "volume_size", "delete_on_termination")
        # The pool chooses device names, as Nova's libvirt driver does.
        entry.only(*known, "device_name", "disk_bus", "tag", *offered(call, entry, volume_type=67), device_type="disk")
        source = entry.choice("source_type", ("image", "volume", "snapshot", "blank"))
        boot = str(entry.values.get("boot_index")) == "0"
        default = "volume" if source in ("volume", "snapshot") else "local"
        if entry.choice("destination_type", ("volume", "local"), default) == "volume":
            devices.append(replace(_volume(entry, source, boot=boot), tag=disk_tag(call, entry)))
        elif source == "image" and boot and image in ("", entry.text("uuid")):
            image, root_tag = entry.text("uuid"), disk_tag(call, entry)
        else:
            raise entry.wrong("destination_type", "local is only for the server's image; use a volume for other disks")
    if any(device.boot for device in devices):
        return "", "", devices
    if not image:
        raise body.wrong("imageRef", "is required, unless a volume has boot_index 0")
    return image, root_tag, devices


def _volume(entry: Fields, source: str, *, boot: bool) -> BlockDevice:
    if source != "blank" and not entry.text("uuid"):
        raise entry.wrong("uuid", "must not be empty")
    return BlockDevice(
        volume=entry.text("uuid") if source == "volume" else "",
        image=entry.text("uuid") if source == "image" else "",
        snapshot=entry.text("uuid") if source == "snapshot" else "",
        size_bytes=entry.integer("volume_size") * GIB if entry.values.get("volume_size") else 0,
        type=stored_type(entry.text("volume_type", "")),
        boot=boot,
        delete_with_server=entry.flag("delete_on_termination", False),
    )


def _older_volume(entry: Fields) -> BlockDevice:
    """An entry of `block_device_mapping`. The device's name only says whether the server boots from it."""
    entry.only("device_name", "volume_id", "snapshot_id", "volume_size", "delete_on_termination")
    volume, snapshot = entry.text("volume_id", ""), entry.text("snapshot_id", "")
    if bool(volume) == bool(snapshot):
        raise entry.wrong("volume_id", "or snapshot_id is required, but not both")
    return BlockDevice(
        volume=volume,
        snapshot=snapshot,
        size_bytes=entry.integer("volume_size") * GIB if entry.values.get("volume_size") else 0,
        boot=is_root_device(entry.text("device_name", "")),
        delete_with_server=entry.flag("delete_on_termination", False),
    )


def _nics(call: Call, body: Fields) -> list[NewNic]:
    if body.values.get("networks") in ("auto", "none"):
        offered(call, body, networks=37)
        return []
    entries = [entry.only("uuid", "port", "fixed_ip", "tag") for entry in body.parts("networks")]
    nics = [new_nic(each.text("uuid", ""), each.text("port", ""), [each.text("fixed_ip", "")]) for each in entries]
    return [replace(nic, tag=nic_tag(call, each)) for nic, each in zip(nics, entries, strict=True)]


def _security_groups(body: Fields) -> list[str]:
    """Nova takes a lone `default` for no choice, so it is accepted on a network without port security too."""
    names = [group.text("name") for group in body.parts("security_groups")]
    return [] if names == [DEFAULT_GROUP] else names


def new_nic(network: str, port: str = "", addresses: Iterable[str] = ()) -> NewNic:
    if not network and not port:
        raise ApiError(400, "an interface needs a network or a port")
    return NewNic("" if port else network, tuple(filter(None, addresses)), port=port, default_group=True)
