"""What fencing and installing need of a BMC, whichever protocol it speaks.

Invariant: a machine counts as off only when its BMC says so. That it has accepted the command proves nothing.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import replace
from typing import Final, Protocol

import trio

from ringstead_common.trio_waiting import polls
from scheduler.bmc.ipmi import Ipmi
from scheduler.bmc.login import BmcAddress, BmcError, BmcLogin
from scheduler.bmc.redfish import Redfish
from scheduler.bmc.vendors import Vendor

POWER_OFF_S: Final = 60.0
"""Shorter than a command waits for the controller's answer."""
POLL_S: Final = 1.0
BOOT_DEVICES: Final = ("pxe", "disk", "cdrom", "bios")


class Bmc(Protocol):
    """One machine's BMC. All methods raise BmcError."""

    async def is_off(self) -> bool: ...

    async def cut_power(self) -> None:
        """Ask the BMC to switch the machine off, without a shutdown of the operating system. This does not wait."""
        ...

    async def power_on(self) -> None:
        """Ask the BMC to switch the machine on. This does not wait. Some BMCs refuse it for a machine that is on."""
        ...

    async def shut_down(self) -> None:
        """Ask the operating system to shut down, as the power button does. It may ignore that."""
        ...

    async def set_boot_device(self, device: str, *, is_persistent: bool, is_uefi: bool | None = None) -> None:
        """Set one of BOOT_DEVICES, and read it back. Without `is_uefi` the firmware's mode stays as the BMC has it.

        A BMC that has no lasting override gets one for the next boot.
        """
        ...

    async def boot_device(self) -> tuple[str, bool]:
        """Return the device of the boot override, and whether it holds for later boots too.

        The device is one of BOOT_DEVICES, or empty for none or another.
        """
        ...

    async def clear_boot_device(self) -> None:
        """Remove the override, so that the machine boots in its firmware's order."""
        ...

    async def vendor(self) -> Vendor: ...

    async def identity(self) -> tuple[str, tuple[str, ...]]:
        """Return the machine's UUID and MAC addresses, in lower case. Either is empty if the BMC does not tell."""
        ...

    async def insert_media(self, url: str) -> None:
        """Put the ISO image at `url` into a virtual CD drive, and empty the others.

        A BMC that refuses an http:// URL gets it with https://, at the same port.
        """
        ...

    async def eject_media(self) -> None:
        """Empty the virtual CD drives, if there are any."""
        ...


def connect(login: BmcLogin) -> Bmc:
    """Return a client for the BMC's protocol. Nothing is sent until one of its methods is called."""
    return Redfish(login) if login.address.protocol == "redfish" else Ipmi(login)


async def try_login(login: BmcLogin) -> tuple[BmcAddress, bool]:
    """Log in to a BMC. Return its address with the path of its Redfish system, and whether the power is off.

    Raises BmcError.
    """
    bmc = connect(login)
    is_off = await bmc.is_off()
    system = await bmc.system() if isinstance(bmc, Redfish) else ""
    return replace(login.address, system=system), is_off


async def prefer_disk(bmc: Bmc, *, is_uefi: bool | None) -> None:
    """Make a machine boot the system that was just written, which under UEFI has a boot entry. Raises BmcError."""
    # Lenovo's firmware takes a new entry together with an override for damage, and waits at "Boot Option Restoration".
    if not is_uefi or await bmc.vendor() is not Vendor.LENOVO:
        await bmc.set_boot_device("disk", is_persistent=True, is_uefi=is_uefi)


async def power_off(login: BmcLogin) -> None:
    """Cut the machine's power, and wait until the BMC says that it is off. Raises BmcError."""
    await _switch(login, off=True)


async def power_on(login: BmcLogin) -> None:
    """Switch the machine on, and wait until the BMC no longer says that it is off. Raises BmcError."""
    await _switch(login, off=False)


async def _switch(login: BmcLogin, *, off: bool) -> None:
    """Switch the power off or on, unless it is so, and wait up to POWER_OFF_S for the BMC to confirm it."""
    bmc = connect(login)
    why = "it does not answer"
    wanted = "off" if off else "on"
    other = "on" if off else "off"
    with trio.move_on_after(POWER_OFF_S):
        if await bmc.is_off() == off:
            return
        try:
            await (bmc.cut_power() if off else bmc.power_on())
        except BmcError as error:
            why = str(error)
            with suppress(BmcError):  # it may have got there meanwhile, and refuse for that reason
                if await bmc.is_off() == off:
                    return
            raise
        async for _ in polls(math.inf, POLL_S):
            try:
                if await bmc.is_off() == off:
                    return
                why = f"it says that the power is still {other}"
            except BmcError as error:  # many are slow to answer while the power changes
                why = str(error)
    raise BmcError(f"{login.address} has not confirmed within {POWER_OFF_S:g} s that the power is {wanted}: {why}")
