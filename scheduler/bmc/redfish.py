"""A machine through Redfish: its power and identity here, its boot override and virtual media in the files beside this one.

docs/decisions/our-own-redfish-client.md says why this is not sushy.

Invariant: the state of the power is the system's `PowerState`. Neither an accepted reset nor a completed task tells it.
"""

from __future__ import annotations

import re
from typing import Final

from scheduler.bmc.login import BmcError, BmcLogin, system_uuid
from scheduler.bmc.redfish_boot import BootOverride
from scheduler.bmc.redfish_media import VirtualMedia
from scheduler.bmc.redfish_service import Page, Service, allowed, part
from scheduler.bmc.vendors import Vendor, vendor_by_name

RESET_TASK_S_MAX: Final = 10.0
"""Long enough to hear why a reset fails. Whether it has worked shows in the state of the power."""
_SYSTEMS: Final = "/redfish/v1/Systems"
_MAC: Final = re.compile(r"([0-9a-f]{2}:){5}[0-9a-f]{2}")


class Redfish:
    """One machine; see `Bmc`. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._service = Service(login)
        self._system = login.address.system

    async def system(self) -> str:
        """Find the machine's path: the one that was named, or the BMC's only one."""
        if not self._system:
            systems = await self._service.get(_SYSTEMS)
            paths = self._service.paths(systems.get("Members"))
            if len(paths) != 1:
                which = f"; add one to its URL: {', '.join(paths[:4])}" if paths else ""
                raise BmcError(f"{self._service.address} manages {len(paths)} systems{which}")
            self._system = paths[0].rstrip("/")
        return self._system

    async def is_off(self) -> bool:
        """Tell whether the BMC says that the power is off. `PoweringOff` is not off yet."""
        system = await self._read_system()
        state = system.get("PowerState")
        if not isinstance(state, str):
            raise BmcError(f"{self._service.address} does not say whether the power is on; is it the URL of a system?")
        return state == "Off"

    async def cut_power(self) -> None:
        """Ask the BMC to switch the machine off at once. Only `is_off` tells whether it has."""
        await self._reset("ForceOff", ends_off=True)

    async def power_on(self) -> None:
        """Ask the BMC to switch the machine on. Only `is_off` tells whether it has."""
        await self._reset("On", "ForceOn", ends_off=False)

    async def shut_down(self) -> None:
        """Ask the operating system to shut down, as the power button does."""
        await self._reset("GracefulShutdown", "PushPowerButton", ends_off=True)

    async def set_boot_device(self, device: str, *, is_persistent: bool, is_uefi: bool | None = None) -> None:
        """Set the boot override to a device, and read it back. See `Bmc.set_boot_device`."""
        override = BootOverride(self._service, await self.system())
        await override.set(device, is_persistent=is_persistent, is_uefi=is_uefi)

    async def boot_device(self) -> tuple[str, bool]:
        """Return the device of the boot override, or empty for none or an unknown one, and whether it is persistent."""
        return await BootOverride(self._service, await self.system()).read()

    async def clear_boot_device(self) -> None:
        await BootOverride(self._service, await self.system()).clear()

    async def vendor(self) -> Vendor:
        system = await self._read_system()
        return vendor_by_name(system.get("Manufacturer"))

    async def identity(self) -> tuple[str, tuple[str, ...]]:
        """Return the machine's UUID and the MACs of its NICs. Either is empty if the BMC does not tell."""
        system = await self._read_system()
        macs = []
        for path in await self._service.members(system, "EthernetInterfaces"):
            nic = await self._service.get(path)
            written = nic.get("MACAddress") or nic.get("PermanentMACAddress")
            mac = str(written).lower().replace("-", ":")
            if _MAC.fullmatch(mac) and mac != "00:00:00:00:00:00":
                macs.append(mac)
        return system_uuid(system.get("UUID")), tuple(dict.fromkeys(macs))

    async def insert_media(self, url: str) -> None:
        await VirtualMedia(self._service, await self.system()).insert(url)

    async def eject_media(self) -> None:
        await VirtualMedia(self._service, await self.system()).eject()

    async def _read_system(self) -> Page:
        """Fetch the machine's own resource from the BMC."""
        return await self._service.get(await self.system())

    async def _reset(self, *kinds: str, ends_off: bool) -> None:
        """Send the action Reset, with the first of these kinds that the BMC allows.

        It waits a little for the BMC's task, or until the power is as `ends_off` says.
        """

        async def has_switched() -> bool:
            return await self.is_off() == ends_off

        reset = part(await self._read_system(), "Actions", "#ComputerSystem.Reset")
        body = {"ResetType": allowed(reset, "ResetType", *kinds)}
        await self._service.post(reset, body, RESET_TASK_S_MAX, has_switched)
