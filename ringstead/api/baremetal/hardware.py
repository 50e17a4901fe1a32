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
    """Change a node's power state, and wait for its BMC.

    Clients repeat a request after a 409, and a BMC may lock its user after a few wrong passwords. So a conflict is a 400.
    """
    record = (await find_complete_node(call)).record
    body = (await call.body()).only("target", "timeout")
    target = body.choice("target", tuple(_POWER))
    if target.startswith("soft"):
        require(call, 27, target)
    with conflict_is_400():
        for change in _POWER[target]:
            machine = await call.ask(PowerMachine(record.id, change))
            if change == "shutdown" and machine.record.power == "on":
                raise ApiError(400, f"node {record.name} was asked to shut down, and is still on")


@routes.get(f"{NODE}/management/boot_device", Rule.ADMIN)
async def show_boot_device(call: Call) -> Json:
    record = (await find_complete_node(call)).record
    with conflict_is_400():
        device, is_persistent = await call.ask(ShowBootDevice(record.id))
    return {"boot_device": device or None, "persistent": is_persistent}


@routes.put(f"{NODE}/management/boot_device", Rule.ADMIN, 204)
async def set_boot_device(call: Call) -> None:
    record = (await find_complete_node(call)).record
    body = (await call.body()).only("boot_device", "persistent")
    device = body.choice("boot_device", _BOOT_DEVICES)
    is_persistent = body.flag("persistent", False)
    with conflict_is_400():
        await call.ask(SetBootDevice(record.id, device, is_persistent))


@routes.get(f"{NODE}/management/boot_device/supported", Rule.ADMIN)
async def list_boot_devices(call: Call) -> Json:
    """List the devices that a node can be told to boot from. One without a BMC has none."""
    record = (await find_node(call)).record
    return {"supported_boot_devices": () if record.driver == MANUAL_DRIVER else _BOOT_DEVICES}


@routes.get(f"{NODE}/states/console", Rule.ADMIN)
@routes.get("/v1/nodes/states/console/{machine}", Rule.ADMIN)  # Ironic's router takes this too, and Tempest sends it
async def show_console(call: Call) -> Json:
    """Tell whether a node's console is marked as enabled. There is never an address to connect to."""
    is_enabled = (await find_node(call)).record.attributes.get("console_enabled", False)
    return {"console_enabled": is_enabled, "console_info": {} if is_enabled else None}


@routes.put(f"{NODE}/states/console", Rule.ADMIN, 202)
async def set_console(call: Call) -> None:
    """Mark a node's console as enabled or not. Only the fake driver can enable it, and nothing is started."""
    record = (await find_node(call)).record
    body = (await call.body()).only("enabled")
    is_enabled = body.flag("enabled")
    if is_enabled and record.driver != FAKE_DRIVER:
        raise ApiError(400, f"driver {record.driver} has no console here; use that of the BMC")
    await set_fields(call, record.id, console_enabled=is_enabled)


@routes.get(f"{NODE}/inventory", Rule.ADMIN, since=(1, 81))
async def show_inventory(call: Call) -> Json:
    """Return a node's inspected hardware, in the format of ironic-python-agent."""
    record = (await find_node(call)).record
    found = record.hardware.inventory
    if found is None:
        raise ApiError(404, f"node {record.name} has no inventory; inspect it first")
    disks = [
        {
            "name": each.name,
            "model": each.model,
            "size": each.size_bytes,
            "rotational": each.is_rotational,
            "serial": each.serial or None,
            "ringstead:contents": each.contents,
        }
        for each in found.disks
    ]
    nics = [
        {
            "name": each.name,
            "mac_address": each.mac,
            "has_carrier": each.has_link,
            "ipv4_address": each.address.partition("/")[0] or None,
        }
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
