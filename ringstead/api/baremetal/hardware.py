"""A node's power, boot device, console and inventory.

Ironic changes the power in the background. Here the answer waits for the BMC, so that a client learns of a failure.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.baremetal.forms import require
from ringstead.api.baremetal.node_form import NODE
from ringstead.api.baremetal.nodes import find_complete_node, find_node, set_fields
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.infrastructure.machines import FAKE_DRIVER, MANUAL_DRIVER
from scheduler.requests.machines import PowerMachine, SetBootDevice, ShowBootDevice

routes = Routes()
_POWER: Final = {
    "power on": ("on",),
    "power off": ("off",),
    "rebooting": ("cycle",),
    "soft power off": ("shutdown",),
    "soft rebooting": ("shutdown", "on"),
}
_BOOT_DEVICES: Final = ("pxe", "disk", "cdrom", "bios")


@routes.put(f"{NODE}/states/power", Rule.ADMIN, 202)
async def set_power(call: Call) -> None:
    """Clients repeat a request after a 409, and a BMC may lock its user after a few wrong passwords. So that is a 400."""
    record, body = (await find_complete_node(call)).record, (await call.body()).only("target", "timeout")
    target = body.choice("target", tuple(_POWER))
    if target.startswith("soft"):
        require(call, 27, target)
    with conflict_is_400():
        for change in _POWER[target]:
            if (await call.ask(PowerMachine(record.id, change))).record.power == "on" and change == "shutdown":
                raise ApiError(400, f"node {record.name} was asked to shut down, and is still on")


@routes.get(f"{NODE}/management/boot_device", Rule.ADMIN)
async def show_boot_device(call: Call) -> Json:
    record = (await find_complete_node(call)).record
    with conflict_is_400():
        device, is_persistent = await call.ask(ShowBootDevice(record.id))
    return {"boot_device": device or None, "persistent": is_persistent}


@routes.put(f"{NODE}/management/boot_device", Rule.ADMIN, 204)
async def set_boot_device(call: Call) -> None:
    record, body = (await find_complete_node(call)).record, (await call.body()).only("boot_device", "persistent")
    with conflict_is_400():
        await call.ask(
            SetBootDevice(record.id, body.choice("boot_device", _BOOT_DEVICES), body.flag("persistent", False))
        )


@routes.get(f"{NODE}/management/boot_device/supported", Rule.ADMIN)
async def list_boot_devices(call: Call) -> Json:
    return {"supported_boot_devices": () if (await find_node(call)).record.driver == MANUAL_DRIVER else _BOOT_DEVICES}


@routes.get(f"{NODE}/states/console", Rule.ADMIN)
@routes.get("/v1/nodes/states/console/{machine}", Rule.ADMIN)  # Ironic's router takes this too, and Tempest sends it
async def show_console(call: Call) -> Json:
    is_enabled = (await find_node(call)).record.attributes.get("console_enabled", False)
    return {"console_enabled": is_enabled, "console_info": {} if is_enabled else None}


@routes.put(f"{NODE}/states/console", Rule.ADMIN, 202)
async def set_console(call: Call) -> None:
    record, is_enabled = (await find_node(call)).record, (await call.body()).only("enabled").flag("enabled")
    if is_enabled and record.driver != FAKE_DRIVER:
        raise ApiError(400, f"driver {record.driver} has no console here; use that of the BMC")
    await set_fields(call, record.id, console_enabled=is_enabled)


@routes.get(f"{NODE}/inventory", Rule.ADMIN, since=(1, 81))
async def show_inventory(call: Call) -> Json:
    """In the words of ironic-python-agent."""
    record = (await find_node(call)).record
    if (found := record.hardware.inventory) is None:
        raise ApiError(404, f"node {record.name} has no inventory; inspect it first")
    disks = [
        {"name": each.name, "model": each.model, "size": each.size_bytes, "rotational": each.is_rotational}
        | {"serial": each.serial or None, "ringstead:contents": each.contents}
        for each in found.disks
    ]
    nics = [
        {"name": each.name, "mac_address": each.mac, "has_carrier": each.has_link}
        | {"ipv4_address": each.address.partition("/")[0] or None}
        for each in found.nics
    ]
    inventory = {
        "cpu": {"model_name": found.cpu_model, "count": found.cpu_count, "architecture": found.architecture},
        "memory": {"total": found.memory_bytes, "physical_mb": found.memory_bytes >> 20},
        "disks": disks,
        "interfaces": nics,
        "boot": {"current_boot_mode": found.firmware, "pxe_interface": found.boot_mac or None},
        "system_vendor": {
            "manufacturer": found.vendor,
            "product_name": found.product,
            "serial_number": found.serial,
            "system_uuid": found.uuid,
        },
    }
    return {"inventory": inventory, "plugin_data": {}}
