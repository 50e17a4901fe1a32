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
    """Return the machine that the request's path names, by its name or UUID."""
    return await call.ask(ShowMachine(call.path("machine")))


def login_problem(machine: MachineDetails) -> str:
    """Say what a node's `driver_info` lacks for a login. Empty if it has a BMC, or if its driver needs none."""
    record = machine.record
    if machine.bmc or record.driver not in driver_info.KEYS:
        return ""
    lacks = driver_info.missing(record.driver, record.attributes.get("driver_info", {}))
    return lacks or f"set driver_info.{record.driver}_password again"


async def find_complete_node(call: Call) -> MachineDetails:
    """Return the machine that the request's path names. Raises ApiError if its BMC's login is incomplete.

    Otherwise the service would take it for a machine without a BMC, and wait for its button.
    """
    machine = await find_node(call)
    if problem := login_problem(machine):
        raise ApiError(400, problem)
    return machine


async def set_fields(call: Call, name: str, **changes: object) -> None:
    """Set these fields in the entry of the machine with this name or id."""
    await call.ask(EditMachineEntry(name, lambda _: changes))


def refuse_if_protected(machine: MachineDetails) -> None:
    if machine.record.is_protected:
        raise ApiError(403, f"node {machine.record.name} is protected; unset that first")


async def listed_nodes(call: Call, chassis_id: str = "") -> Json:
    """Return a page of the nodes that match the query's filters; with `chassis_id`, only those in that chassis."""
    query = call.query
    machines = sorted(await call.ask(ListMachines()), key=lambda each: each.record.created_s)
    if "instance_uuid" in query:
        uuid(query, "instance_uuid")  # refuses what is no UUID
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
    """Enrol a node. Before microversion 1.11, it is available at once."""
    chosen, given = FORM.given(call, await call.body(), "driver")
    is_available = call.version < (1, 11)
    entry = entry_changes(given, "")
    machine_id = await call.ask(CreateMachineEntry(entry, is_available, chosen))
    machine = await call.ask(ShowMachine(machine_id))
    return created(FORM.shown(call, document_of(call, machine)))


@routes.get(NODE, Rule.ADMIN)
async def show_node(call: Call) -> Json:
    machine = await find_node(call)
    return FORM.shown(call, document_of(call, machine))


@routes.patch(NODE, Rule.ADMIN)
async def patch_node(call: Call) -> Json:
    """Apply a JSON patch to a node: all of its steps, or none. `reset_interfaces` resets those that it does not set."""
    record = (await find_node(call)).record
    patch = await call.json()
    inventory = record.hardware.inventory
    defaults = {}
    if call.query.flag("reset_interfaces", False):
        require(call, 45, "reset_interfaces")
        defaults = dict.fromkeys(f"{kind}_interface" for kind in INTERFACES)

    def edit(entry: Json) -> Json:
        before = FORM.completed(settings_of(entry, inventory))
        changes = FORM.patched(call, patch, before)
        return entry_changes(defaults | changes, entry["driver"], inventory)

    await call.ask(EditMachineEntry(record.id, edit))
    machine = await call.ask(ShowMachine(record.id))
    return FORM.shown(call, document_of(call, machine))


@routes.delete(NODE, Rule.ADMIN, 204)
async def delete_node(call: Call) -> None:
    """Forget a node. One that is reserved or in use must be in maintenance, which is Ironic's way to force it."""
    machine = await find_node(call)
    refuse_if_protected(machine)
    record = machine.record
    instance = record.attributes.get("instance_uuid")
    if instance and not record.in_maintenance:
        raise ApiError(409, f"node {record.name} is reserved for instance {instance}")
    await call.ask(DeleteMachine(record.id, force=record.in_maintenance))


@routes.put(f"{NODE}/maintenance", Rule.ADMIN, 202)
async def set_maintenance(call: Call) -> None:
    body = Fields(await call.json(may_be_empty=True) or {}).only("reason")
    reason = long_text(body, "reason")
    await set_fields(call, call.path("machine"), maintenance=True, maintenance_reason=reason)


@routes.delete(f"{NODE}/maintenance", Rule.ADMIN, 202)
async def unset_maintenance(call: Call) -> None:
    await set_fields(call, call.path("machine"), maintenance=False)
