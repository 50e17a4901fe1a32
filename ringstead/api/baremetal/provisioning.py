"""Ironic's verbs as requests about a machine.

The service would take some of them in more states. But Ironic's clients rely on its state machine, for example on `active`
being refused for a node that is active. So each verb is passed on only in the states in which Ironic takes it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, NamedTuple

from ringstead.api.baremetal.deployment import image_id, image_source, root_disk, with_config_drive
from ringstead.api.baremetal.drivers import INTERFACES
from ringstead.api.baremetal.forms import require
from ringstead.api.baremetal.node_form import FORM, NODE, document_of, state_of
from ringstead.api.baremetal.nodes import find_complete_node, find_node, login_problem, refuse_if_protected, set_fields
from ringstead.api.baremetal.patches import check_depth
from ringstead.api.baremetal.ports import vifs_of
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import references
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.machines import MachineDetails
from scheduler.errors import RequestError
from scheduler.records.infrastructure.machines import FAKE_DRIVER, MachineState
from scheduler.requests.machine_parts import DetachMachineVif
from scheduler.requests.machines import (
    AbortMachine,
    DeployMachine,
    InspectMachine,
    ManageMachine,
    SetMachine,
    UndeployMachine,
)

routes = Routes(NODE)
_STATE_FIELDS: Final = (
    "console_enabled", "last_error", "power_state", "provision_state", "provision_updated_at", "target_power_state",
    "target_provision_state", "raid_config", "target_raid_config", "boot_mode", "secure_boot",
)  # fmt: skip
_ERASE_STEPS: Final = ("erase_devices", "erase_devices_metadata")


async def _manage(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out the verb `manage`: make the node manageable. A newly enrolled one's BMC login is tried first."""
    if machine.bmc and machine.record.state is MachineState.ENROLLED:
        await call.ask(SetMachine(machine.record.id, bmc=machine.bmc.url))  # this tries the login
    await call.ask(ManageMachine(machine.record.id))


async def _provide(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out the verb `provide`: make the node available. Disks that a failed cleaning has left are erased first."""
    if machine.record.disks:
        await _erase(call, UndeployMachine(machine.record.id))
    else:
        await call.ask(ManageMachine(machine.record.id, provide=True))


async def _inspect(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out the verb `inspect`: restart the node into the installer and record its hardware. It ends as manageable."""
    await call.ask(InspectMachine(machine.record.id, restart=True, provide=False))


async def _deploy(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out `active`, `deploy` or `rebuild`: start writing the image of `instance_info` to the node's root disk."""
    record = machine.record
    refuse_if_protected(machine)
    network_data = record.attributes.get("network_data", {})
    is_rebuild = body.text("target") == "rebuild"
    request = DeployMachine(record.id, "", "", network_data=network_data, rebuild=is_rebuild)
    request = with_config_drive(request, body)
    if record.driver != FAKE_DRIVER:
        disk = root_disk(record)
        port = "".join(await vifs_of(call, record.id))  # there is at most one
        source, checksum = image_source(record)
        image = await image_id(call, source, checksum)
        request = replace(request, disk=disk, port=port, image=image)
    await call.ask(request)


async def _undeploy(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out `deleted` or `undeploy`: abort a deployment, start erasing the disks, and drop the instance and VIF."""
    refuse_if_protected(machine)
    if machine.work:
        await call.ask(AbortMachine(machine.record.id))
    await _erase(call, UndeployMachine(machine.record.id), instance_uuid=None, instance_info={})
    await call.ask(DetachMachineVif(machine.record.id))


async def _clean(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out the verb `clean`: start erasing the root disk, or only its signatures. The node ends as manageable."""
    record = machine.record
    steps = set()
    for step in body.parts("clean_steps"):
        step.only("step", "priority", interface="deploy", args={})
        steps.add(step.choice("step", _ERASE_STEPS))
    if not steps:
        raise body.wrong("clean_steps", "is required")
    disks = () if record.driver == FAKE_DRIVER else (root_disk(record),)
    others = sorted(set(record.disks) - set(disks))
    if disks and others:
        raise ApiError(400, f"disk {others[0]} was written, and is not the root_device; `provide` erases it")
    is_quick = "erase_devices" not in steps
    await _erase(call, UndeployMachine(record.id, disks, is_quick=is_quick, provide=False))


async def _erase(call: Call, request: UndeployMachine, **changes: object) -> None:
    """Start an erasure, and store the state that it leads to in the node's entry, together with `changes`."""
    await call.ask(request)
    await set_fields(call, request.name, after_cleaning=None if request.provide else "manageable", **changes)


async def _abort(call: Call, machine: MachineDetails, body: Fields) -> None:
    """Carry out the verb `abort`: end the node's open task."""
    await call.ask(AbortMachine(machine.record.id))


class _Verb(NamedTuple):
    """A target of `PUT states/provision`: its first microversion, its handler, and the states in which it is taken.

    `options` are its fields of the body, beside `target`.
    """

    since: int
    run: Callable[[Call, MachineDetails, Fields], Awaitable[None]]
    states: tuple[str, ...]
    options: tuple[str, ...] = ()


_DEPLOYING: Final = ("deploying", "wait call-back")
_DEPLOY: Final = _Verb(1, _deploy, ("available", "deploy failed"), ("configdrive",))
_UNDEPLOY: Final = _Verb(1, _undeploy, ("active", "deploy failed", *_DEPLOYING))
_VERBS: Final = {
    "manage": _Verb(4, _manage, ("enroll", "available", "inspect failed", "clean failed")),
    "provide": _Verb(4, _provide, ("manageable",)),
    "inspect": _Verb(6, _inspect, ("manageable", "inspect failed")),
    "clean": _Verb(15, _clean, ("manageable",), ("clean_steps",)),
    "abort": _Verb(13, _abort, ("inspecting", "inspect wait", "cleaning", "clean wait", *_DEPLOYING)),
    "active": _DEPLOY,
    "deploy": _DEPLOY._replace(since=73),
    "rebuild": _DEPLOY._replace(states=("active", "deploy failed")),
    "deleted": _UNDEPLOY,
    "undeploy": _UNDEPLOY._replace(since=73),
}


@routes.put("/states/provision", Rule.ADMIN, 202)
async def set_provision_state(call: Call) -> None:
    """Carry out the verb in the body's `target`, if Ironic would take it in the node's state."""
    machine = await find_complete_node(call)
    body = await call.body()
    record = machine.record
    state = state_of(machine)
    target = body.text("target")
    verb = _VERBS.get(target)
    if verb is None:
        raise body.wrong("target", f"{target!r} is not supported; use one of {', '.join(_VERBS)}")
    require(call, verb.since, target)
    check_depth(body.only("target", *verb.options, disable_ramdisk=False).values)
    if record.node or record.state in (MachineState.JOINING, MachineState.JOIN_FAILED):
        raise ApiError(400, f"{record.name} is or becomes a node of the cluster; use `ringstead machine` for it")
    if state not in verb.states:
        raise ApiError(400, f"node {record.name} is {state}, and {target!r} needs it to be {' or '.join(verb.states)}")
    with conflict_is_400(), references():
        await verb.run(call, machine, body)


@routes.get("/states", Rule.ADMIN)
async def show_states(call: Call) -> Json:
    """Return the fields of a node that tell its power and provision states."""
    machine = await find_node(call)
    shown = FORM.shown(call, document_of(call, machine))
    return {name: shown[name] for name in _STATE_FIELDS if name in shown}


@routes.get("/validate", Rule.ADMIN)
async def validate(call: Call) -> Json:
    """Tell for each interface whether the node's fields are complete. The result is null for one that does nothing here."""
    machine = await find_node(call)
    record = machine.record
    node = document_of(call, machine)
    problems = dict.fromkeys(("power", "management"), login_problem(machine))
    try:
        if record.driver != FAKE_DRIVER:
            root_disk(record)
            image_source(record)
    except (ApiError, RequestError) as error:
        problems["deploy"] = str(error)

    def verdict(kind: str) -> Json:
        if node[f"{kind}_interface"] == f"no-{kind}":
            return {"result": None, "reason": "not supported"}
        return {"result": False, "reason": problems[kind]} if problems.get(kind) else {"result": True}

    return {kind: verdict(kind) for kind in INTERFACES if kind != "vendor"}
