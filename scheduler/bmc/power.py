"""What fencing needs of a BMC, whichever protocol it speaks.

Invariant: a machine counts as off only when its BMC says so. That it has accepted the command proves nothing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, Protocol

import trio

from scheduler.bmc.ipmi import Ipmi
from scheduler.bmc.login import BmcAddress, BmcError, BmcLogin
from scheduler.bmc.redfish import Redfish

POWER_OFF_S: Final = 60.0
"""Shorter than a command waits for the controller's answer."""
POLL_S: Final = 1.0


class Bmc(Protocol):
    """One machine's BMC. Both methods raise BmcError."""

    async def is_off(self) -> bool: ...

    async def cut_power(self) -> None:
        """Ask for it, without a shutdown of the operating system."""
        ...


def connect(login: BmcLogin) -> Bmc:
    return Redfish(login) if login.address.protocol == "redfish" else Ipmi(login)


async def try_login(login: BmcLogin) -> tuple[BmcAddress, bool]:
    """The address with the path of its Redfish system, and whether the power is off. Raises BmcError."""
    bmc = connect(login)
    is_off = await bmc.is_off()
    return replace(login.address, system=await bmc.system() if isinstance(bmc, Redfish) else ""), is_off


async def power_off(login: BmcLogin) -> None:
    """Return once the BMC says that the power is off. Raises BmcError."""
    bmc, why = connect(login), "it does not answer"
    with trio.move_on_after(POWER_OFF_S):
        if await bmc.is_off():
            return
        await bmc.cut_power()
        while True:
            try:
                if await bmc.is_off():
                    return
                why = "it says that the power is still on"
            except BmcError as error:  # many are slow to answer while the power changes
                why = str(error)
            await trio.sleep(POLL_S)
    raise BmcError(f"{login.address} has not confirmed within {POWER_OFF_S:g} s that the power is off: {why}")
