"""A machine as Ironic's node, and a node's fields as the changes of a machine's entry. Pure."""

from __future__ import annotations

import re
from typing import Final

from ringstead.api.baremetal.drivers import CONDUCTOR, INTERFACES, VIRTUAL_MEDIA, interfaces_of
from ringstead.api.baremetal.forms import (
    COMMON,
    Field,
    Form,
    flag,
    links,
    long_text,
    mapping,
    text,
    time_of,
    uuid_or_none,
)
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from scheduler.answers.machines import MachineDetails
from scheduler.formats.installer_protocol import Inventory
from scheduler.records.infrastructure.machines import MachineState
from scheduler.service.machine.entries import entry_of

NODE: Final = "/v1/nodes/{machine}"
_NAME: Final = re.compile(r"(?!(detail|states)$)[A-Za-z0-9._~-]+")
_STATES: Final = {
    MachineState.ENROLLED: "enroll",
    MachineState.DEPLOYED: "active",
    MachineState.ERASING: "cleaning",
    MachineState.ERASE_FAILED: "clean failed",
    MachineState.JOINING: "deploying",
    MachineState.JOIN_FAILED: "deploy failed",
    MachineState.NODE: "active",
}
"""The other states have the same names."""
_WAITING: Final = {"inspecting": "inspect wait", "deploying": "wait call-back", "cleaning": "clean wait"}
_TARGETS: Final = {"inspect": "manageable", "deploy": "active", "clean": "available"}


def _name(fields: Fields, name: str) -> str | None:
    """Read a node's name, which must be usable in a path; None if it is empty."""
    value = text(fields, name)
    if value and not _NAME.fullmatch(value):
        raise fields.wrong(name, "may have only letters, digits and ._~-, and must not be a word of the API's paths")
    return value


def _always_true(fields: Fields, name: str) -> bool | None:
    """Read `automated_clean`, which may be true or null, but not false."""
    if not fields.flag(name, True):
        raise fields.wrong(name, "cannot be false: the disks that were written are always erased")
    return None if fields.values[name] is None else True


def _instance_info(fields: Fields, name: str) -> Json:
    """Read `instance_info`, and refuse the keys that would hold a secret."""
    info = mapping(fields, name)
    for key in info:
        if key == "configdrive" or "password" in key:
            raise fields.wrong(f"{name}.{key}", "is not supported, because it would be stored in the clear")
    return info


FORM: Final = Form(
    "nodes",
    {
        **COMMON,
        "name": Field(5, _name),
        "driver": Field(1, Fields.text),
        "driver_info": Field(1, mapping, {}),
        "properties": Field(1, mapping, {}),
        "instance_info": Field(1, _instance_info, {}),
        "instance_uuid": Field(1, uuid_or_none),
        "chassis_uuid": Field(1, uuid_or_none),
        "maintenance": Field(1, flag, False),
        "maintenance_reason": Field(1, long_text),
        "resource_class": Field(21, text),
        "automated_clean": Field(47, _always_true),
        "protected": Field(48, flag, False),
        "protected_reason": Field(48, long_text),
        "description": Field(51, long_text),
        "network_data": Field(66, mapping, {}),
        **{f"{kind}_interface": Field(since, text) for kind, since in INTERFACES.items()},
        # What the machine's state gives.
        **dict.fromkeys(("power_state", "provision_state", "target_provision_state", "provision_updated_at"), Field()),
        **dict.fromkeys(("last_error", "ports"), Field()),
        "console_enabled": Field(default=False),
        "driver_internal_info": Field(3, default={}),
        "inspection_started_at": Field(6),
        "inspection_finished_at": Field(6),
        "states": Field(14),
        "conductor": Field(49, default=CONDUCTOR),
        "boot_mode": Field(75),
        # What never changes here.
        **dict.fromkeys(("target_power_state", "reservation"), Field()),
        "clean_step": Field(7, default={}),
        **dict.fromkeys(("raid_config", "target_raid_config"), Field(12, default={})),
        "traits": Field(37, default=[]),
        "fault": Field(42),
        "deploy_step": Field(44, default={}),
        "conductor_group": Field(46, default=""),
        "owner": Field(50),
        "allocation_uuid": Field(52),
        "retired": Field(61, default=False),
        "retired_reason": Field(61),
        "lessee": Field(65),
        "secure_boot": Field(75),
    },
    ("uuid", "name", "instance_uuid", "maintenance", "power_state", "provision_state"),
)


def state_of(machine: MachineDetails) -> str:
    """Return a machine's provision state, by Ironic's newest names."""
    state = _plain_state(machine)
    if machine.work and machine.work.is_waiting:
        return _WAITING.get(state, state)
    return state


def _plain_state(machine: MachineDetails) -> str:
    """Return Ironic's name for the state in a machine's record, whether or not its task waits for the installer."""
    return _STATES.get(machine.record.state, machine.record.state.value)


def _state_in_version(machine: MachineDetails, minor: int) -> str | None:
    """Return a machine's provision state as microversion 1.`minor` names it."""
    state = state_of(machine)
    if state == "available" and minor < 2:
        return None
    if state == "inspect wait" and minor < 39:
        return "inspecting"
    return state


def _target_state(machine: MachineDetails) -> str | None:
    """Return the provision state that a machine's running or failed work leads to; None without such work."""
    state = _plain_state(machine)
    chosen: str | None = machine.record.attributes.get("after_cleaning")
    if state.startswith("clean") and chosen:
        return chosen
    return next((target for verb, target in _TARGETS.items() if state.startswith(verb)), None)


def _inspected(inventory: Inventory | None) -> Json:
    """Return the `properties` of a node that follow from its inventory: architecture, processors and memory."""
    if inventory is None:
        return {}
    return {"cpu_arch": inventory.architecture, "cpus": inventory.cpu_count, "memory_mb": inventory.memory_bytes >> 20}


def settings_of(entry: Json, inventory: Inventory | None) -> Json:
    """Turn a machine's entry into the fields of a node that clients set.

    Inspected properties are added. An interface that the present driver lacks reads as the default.
    """
    settings = dict(entry)
    settings["properties"] = _inspected(inventory) | entry.get("properties", {})
    if entry["boot_from"] == "media":
        settings["boot_interface"] = VIRTUAL_MEDIA
    for kind, names in interfaces_of(entry["driver"]).items():
        if settings.get(f"{kind}_interface") not in names:
            settings[f"{kind}_interface"] = names[0]
    for switch in ("maintenance", "protected"):
        if not entry[switch]:
            settings[f"{switch}_reason"] = None
    return settings


def entry_changes(changes: Json, driver: str, inventory: Inventory | None = None) -> Json:
    """Turn changed fields of a node into changes of its machine's entry: the reverse of `settings_of`.

    `driver` is the one that the node has had so far. Raises ApiError for an interface that its new driver lacks.
    """
    changes = dict(changes)
    driver = changes.get("driver", driver)
    for kind, names in interfaces_of(driver).items():
        if changes.get(f"{kind}_interface") not in (None, *names):
            raise ApiError(400, f"with driver {driver}, {kind}_interface must be {' or '.join(names)}")
    if changes.get("boot_interface") == VIRTUAL_MEDIA:
        changes |= {"boot_interface": None, "boot_from": "media"}
    elif "boot_interface" in changes or changes.get("driver", "redfish") != "redfish":
        changes["boot_from"] = ""
    if "properties" in changes:  # the next inspection must still show
        found = _inspected(inventory).items()
        given = changes["properties"].items()
        changes["properties"] = {name: value for name, value in given if (name, value) not in found}
    return changes


def document_of(call: Call, machine: MachineDetails) -> Json:
    """Return a machine as Ironic's node, with the fields of all microversions."""
    record = machine.record
    work = machine.work
    inventory = record.hardware.inventory
    progress = {"step": work.step, "prompt": work.prompt, "held": work.held} if work else {}
    values = {
        "provision_state": _state_in_version(machine, call.version[1]),
        "target_provision_state": _target_state(machine),
        "provision_updated_at": time_of(record.state_changed_s),
        "power_state": f"power {record.power}" if record.power else None,
        "last_error": record.fault or None,
        "driver_internal_info": {name: words for name, words in progress.items() if words},
        "inspection_started_at": time_of(record.state_changed_s) if record.state is MachineState.INSPECTING else None,
        "inspection_finished_at": time_of(record.inspected_s),
        "boot_mode": (inventory.firmware or None) if inventory else None,
        **{part: links(call, f"nodes/{record.id}/{part}") for part in ("ports", "states")},
    }
    settings = settings_of(entry_of(record, machine.bmc), inventory)
    return FORM.document(call, record, settings | values)
