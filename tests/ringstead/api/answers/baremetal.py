"""Ironic's API reference, up to microversion 1.81, without the links to port groups and volumes."""

import re

from ringstead.api.baremetal.api import API
from scheduler.formats.installer_protocol import Disk, Inventory, Nic
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.infrastructure.machines import Hardware, MachineRecord
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import CreatePort
from tests.ringstead.api.answers.shapes import URL, UUID, optional, since
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{6})?\+00:00")
LINKS = [{"href": URL, "rel": ("self", "bookmark")}]
TEXT, ID, MOMENT = str | None, (UUID, None), (TIME, None)
COMMON = {"uuid": UUID, "links": LINKS, "created_at": TIME, "updated_at": MOMENT, "extra": dict}
VERSION = {"id": "v1", "links": LINKS, "status": "CURRENT", "min_version": "1.1", "version": "1.81"}
KINDS = dict.fromkeys(("boot", "console", "deploy", "inspect", "management", "power", "raid", "vendor"), 31)
LATER_KINDS = {"storage": 33, "rescue": 38, "bios": 40}
STATES = {
    "console_enabled": bool,
    **dict.fromkeys(("last_error", "power_state", "provision_state"), TEXT),
    **dict.fromkeys(("target_power_state", "target_provision_state"), TEXT),
    "provision_updated_at": MOMENT,
    **dict.fromkeys(("raid_config", "target_raid_config"), since(12, dict)),
    "boot_mode": since(75, TEXT),
    "secure_boot": since(75, bool | None),
}
NODE = {
    **COMMON,
    **STATES,
    **dict.fromkeys(("driver_info", "instance_info", "properties"), dict),
    **dict.fromkeys(("chassis_uuid", "instance_uuid"), ID),
    **dict.fromkeys(("maintenance_reason", "reservation"), TEXT),
    "driver": str,
    "maintenance": bool,
    "ports": LINKS,
    "driver_internal_info": since(3, dict),
    "name": since(5, TEXT),
    **dict.fromkeys(("inspection_started_at", "inspection_finished_at"), since(6, MOMENT)),
    "clean_step": since(7, dict),
    "states": since(14, LINKS),
    "resource_class": since(21, TEXT),
    **{f"{kind}_interface": since(minor, str) for kind, minor in {**KINDS, **LATER_KINDS, "network": 20}.items()},
    "traits": since(37, [str]),
    "fault": since(42, TEXT),
    "deploy_step": since(44, dict),
    "conductor_group": since(46, str),
    "automated_clean": since(47, bool | None),
    "protected": since(48, bool),
    "protected_reason": since(48, TEXT),
    "conductor": since(49, str),
    "owner": since(50, TEXT),
    "description": since(51, TEXT),
    "allocation_uuid": since(52, ID),
    "retired": since(61, bool),
    "retired_reason": since(61, TEXT),
    "lessee": since(65, TEXT),
    "network_data": since(66, dict),
}
PORT = {
    **COMMON,
    "address": str,
    "node_uuid": UUID,
    "internal_info": since(18, dict),
    "local_link_connection": since(19, dict),
    "pxe_enabled": since(19, bool),
    "portgroup_uuid": since(24, ID),
    "physical_network": since(34, TEXT),
    "is_smartnic": since(53, bool),
}
CHASSIS = {**COMMON, "description": TEXT, "nodes": LINKS}
DRIVER = {"name": str, "hosts": [str], "links": LINKS, "properties": since(14, LINKS), "type": since(30, "dynamic")}
DRIVER_INTERFACES = {
    field: since(minor, shape)
    for kind, minor in {**dict.fromkeys((*KINDS, "network"), 30), **LATER_KINDS}.items()
    for field, shape in ((f"default_{kind}_interface", str), (f"enabled_{kind}_interfaces", [str]))
}
INVENTORY = {
    "cpu": {"model_name": str, "count": int, "architecture": str},
    "memory": {"total": int, "physical_mb": int},
    "disks": [{"name": str, "model": str, "size": int, "rotational": bool, "serial": TEXT}],
    "interfaces": [{"name": str, "mac_address": str, "has_carrier": bool, "ipv4_address": TEXT}],
    "boot": {"current_boot_mode": str, "pxe_interface": TEXT},
    "system_vendor": {str: str},
}
ONE = "/v1/nodes/{machine}"
NODE_SUMMARY = ("name", "instance_uuid", "maintenance", "power_state", "provision_state")


def lists(path, plural, shape, summary):
    short = {name: shape[name] for name in ("uuid", "links", *summary)}
    return {
        f"GET {path}{end}": Answer(200, {plural: [each], "next": optional(URL)})
        for end, each in (("", short), ("/detail", shape))
    }


def resource(plural, parameter, shape, summary):
    one = f"/v1/{plural}/{{{parameter}}}"
    return {
        f"POST /v1/{plural}": Answer(201, shape, {"location": URL}),
        **lists(f"/v1/{plural}", plural, shape, summary),
        **dict.fromkeys((f"GET {one}", f"PATCH {one}"), Answer(200, shape)),
        f"DELETE {one}": Answer(204),
    }


ANSWERS = {
    "GET /": Answer(200, {"name": str, "description": str, "default_version": VERSION, "versions": [VERSION]}),
    "GET /v1": Answer(
        200,
        {"id": "v1", "version": VERSION, "media_types": [{"base": str, "type": str}]}
        | dict.fromkeys(("links", "chassis", "drivers", "nodes", "ports"), LINKS),
    ),
    **resource("ports", "machine_port", PORT, ("address",)),
    **resource("nodes", "machine", NODE, NODE_SUMMARY),
    **resource("chassis", "chassis", CHASSIS, ("description",)),
    **lists(f"{ONE}/ports", "ports", PORT, ("address",)),
    **lists("/v1/chassis/{chassis}/nodes", "nodes", NODE, NODE_SUMMARY),
    "GET /v1/drivers": Answer(200, {"drivers": [DRIVER]}),
    "GET /v1/drivers/{driver}": Answer(200, DRIVER | DRIVER_INTERFACES),
    "GET /v1/drivers/{driver}/properties": Answer(200, {str: str}),
    f"GET {ONE}/states": Answer(200, STATES),
    **{f"PUT {ONE}/states/{part}": Answer(202) for part in ("power", "provision", "console")},
    **dict.fromkeys(
        (f"GET {ONE}/states/console", "GET /v1/nodes/states/console/{machine}"),
        Answer(200, {"console_enabled": bool, "console_info": dict | None}),
    ),
    **dict.fromkeys((f"PUT {ONE}/maintenance", f"DELETE {ONE}/maintenance"), Answer(202)),
    f"PUT {ONE}/management/boot_device": Answer(204),
    f"GET {ONE}/management/boot_device": Answer(200, {"boot_device": TEXT, "persistent": bool | None}),
    f"GET {ONE}/management/boot_device/supported": Answer(200, {"supported_boot_devices": [str]}),
    f"GET {ONE}/validate": Answer(200, {str: {"result": bool | None, "reason": optional(str)}}),
    f"GET {ONE}/inventory": Answer(200, {"inventory": INVENTORY, "plugin_data": dict}, first=81),
    f"POST {ONE}/vifs": Answer(204, first=28),
    f"GET {ONE}/vifs": Answer(200, {"vifs": [{"id": UUID}]}, first=28),
    f"DELETE {ONE}/vifs/{{vif}}": Answer(204, first=28),
}
HARDWARE = Hardware(inventory=Inventory(nics=(Nic("eth0", "52:54:00:00:00:01"),), disks=(Disk("/dev/sda", "S1"),)))


async def tour(t: Tour) -> None:
    cloud, ids = t.api.cloud, t.ids
    if "vif" not in ids:
        await cloud.ask(CreateNetwork("lan", "demo", NewNetwork(vlan=7), NewSubnet("10.0.0.0/24")))
        await t.settle()
        ids |= {"vif": (await cloud.ask(CreatePort("", "demo", "lan"))).id, "driver": "redfish"}

    async def create(plural, **fields):
        return (await t.call(f"POST /v1/{plural}", fields, admin=True))["uuid"]

    ids["chassis"] = await create("chassis", description="rack")
    ids["machine"] = await create("nodes", driver="fake-hardware", chassis_uuid=ids["chassis"])
    ids["machine_port"] = await create("ports", node_uuid=ids["machine"], address="52:54:00:00:00:01")
    await cloud.controller.read(lambda each: store.change(each, MachineRecord, ids["machine"], hardware=HARDWARE))
    for route, body in {
        f"PUT {ONE}/states/power": {"target": "power on"},
        f"PUT {ONE}/states/provision": {"target": "active" if t.minor < 11 else "manage"},
        f"PUT {ONE}/states/console": {"enabled": True},
        f"PUT {ONE}/management/boot_device": {"boot_device": "pxe"},
        f"POST {ONE}/vifs": {"id": ids["vif"]},
        **{route: [{"op": "add", "path": "/extra/row", "value": 1}] for route in ANSWERS if route.startswith("PATCH")},
        **{route: None for route in ANSWERS if route.startswith("GET")},
        f"DELETE {ONE}/vifs/{{vif}}": None,
        f"DELETE {ONE}/maintenance": None,
        f"PUT {ONE}/maintenance": {"reason": "fans"},
    }.items():
        await t.call(route, body, admin=True)
        assert t.last.headers["x-openstack-ironic-api-version"] == f"1.{t.minor}"
    for route in ("DELETE /v1/ports/{machine_port}", f"DELETE {ONE}", "DELETE /v1/chassis/{chassis}"):
        await t.call(route, admin=True)


REFERENCE = Reference(API, ANSWERS, tour, {"error_message": str}, lambda path: path.rstrip("/"), one_cloud=True)
