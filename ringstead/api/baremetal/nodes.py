"""Nodes: listing, creating, patching and deleting them, and their maintenance."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from ringstead.api.baremetal.drivers import INTERFACES
from ringstead.api.baremetal.forms import created, long_text, require, uuid
from ringstead.api.baremetal.node_form import FORM, NODE, document_of, entry_changes, settings_of
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import filtered
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.machines import MachineDetails
from scheduler.requests.machine_parts import CreateMachineEntry, EditMachineEntry
from scheduler.requests.machines import DeleteMachine, ListMachines, ShowMachine
from scheduler.service.machine import driver_info

routes = Routes()
_FILTERS: Final = (
    "chassis_uuid", "instance_uuid", "maintenance", "provision_state", "driver", "resource_class", "fault",
    "conductor_group", "conductor", "owner", "lessee", "retired",
)  # fmt: skip


async def find_node(call: Call) -> MachineDetails:
    return await call.ask(ShowMachine(call.path("machine")))


def login_problem(machine: MachineDetails) -> str:
    """Empty if it has a BMC, or if its driver needs none."""
    record = machine.record
    if machine.bmc or record.driver not in driver_info.KEYS:
        return ""
    lacks = driver_info.missing(record.driver, record.attributes.get("driver_info", {}))
    return lacks or f"set driver_info.{record.driver}_password again"


async def find_complete_node(call: Call) -> MachineDetails:
    """Otherwise the service would take it for a machine without a BMC, and wait for its button."""
    if problem := login_problem(machine := await find_node(call)):
        raise ApiError(400, problem)
    return machine


async def set_fields(call: Call, name: str, **changes: object) -> None:
    await call.ask(EditMachineEntry(name, lambda _: changes))


def refuse_if_protected(machine: MachineDetails) -> None:
    if machine.record.is_protected:
        raise ApiError(403, f"node {machine.record.name} is protected; unset that first")


async def listed_nodes(call: Call, chassis_id: str = "") -> Json:
    query, machines = call.query, sorted(await call.ask(ListMachines()), key=lambda each: each.record.created_s)
    if "instance_uuid" in query:
        uuid(query, "instance_uuid")
    found = filtered(call, (document_of(call, each) for each in machines), *_FILTERS)
    if "associated" in query:
        found = [each for each in found if bool(each["instance_uuid"]) == query.flag("associated")]
    found = [each for each in found if query.text("description_contains", "") in (each["description"] or "")]
    found = [each for each in found if chassis_id in ("", each["chassis_uuid"])]
    return FORM.listed(call, found, *_FILTERS, "associated", "description_contains")


@routes.get("/v1/nodes", Rule.ADMIN)
@routes.get("/v1/nodes/", Rule.ADMIN)
@routes.get("/v1/nodes/detail", Rule.ADMIN)
async def list_nodes(call: Call) -> Json:
    return await listed_nodes(call)


@routes.post("/v1/nodes", Rule.ADMIN, 201)
async def create_node(call: Call) -> Response:
    """Before microversion 1.11, a new node is available at once."""
    chosen, given = FORM.given(call, await call.body(), "driver")
    made = await call.ask(CreateMachineEntry(entry_changes(given, ""), call.version < (1, 11), chosen))
    return created(FORM.shown(call, document_of(call, await call.ask(ShowMachine(made)))))


@routes.get(NODE, Rule.ADMIN)
async def show_node(call: Call) -> Json:
    return FORM.shown(call, document_of(call, await find_node(call)))


@routes.patch(NODE, Rule.ADMIN)
async def patch_node(call: Call) -> Json:
    record, patch = (await find_node(call)).record, await call.json()
    inventory, defaults = record.hardware.inventory, {}
    if call.query.flag("reset_interfaces", False):
        require(call, 45, "reset_interfaces")
        defaults = dict.fromkeys(f"{kind}_interface" for kind in INTERFACES)

    def edit(entry: Json) -> Json:
        changes = FORM.patched(call, patch, FORM.completed(settings_of(entry, inventory)))
        return entry_changes(defaults | changes, entry["driver"], inventory)

    await call.ask(EditMachineEntry(record.id, edit))
    return FORM.shown(call, document_of(call, await call.ask(ShowMachine(record.id))))


@routes.delete(NODE, Rule.ADMIN, 204)
async def delete_node(call: Call) -> None:
    """Maintenance is Ironic's way to force it."""
    refuse_if_protected(machine := await find_node(call))
    record = machine.record
    if (instance := record.attributes.get("instance_uuid")) and not record.in_maintenance:
        raise ApiError(409, f"node {record.name} is reserved for instance {instance}")
    await call.ask(DeleteMachine(record.id, force=record.in_maintenance))


@routes.put(f"{NODE}/maintenance", Rule.ADMIN, 202)
async def set_maintenance(call: Call) -> None:
    reason = long_text(Fields(await call.json(may_be_empty=True) or {}).only("reason"), "reason")
    await set_fields(call, call.path("machine"), maintenance=True, maintenance_reason=reason)


@routes.delete(f"{NODE}/maintenance", Rule.ADMIN, 202)
async def unset_maintenance(call: Call) -> None:
    await set_fields(call, call.path("machine"), maintenance=False)
