"""What can be seen of a machine whose installer does not call, and what to try.

Problem: a machine that boots the wrong thing is as silent as one that tests its memory for ten minutes. So the wait can't be
cut short, but the operator should not sit through it without a word.

Idea: two witnesses tell how far the boot has come. The BMC shows whether the firmware has used a one-time override, and the
boot servers count what they have given to this machine. A sighting ends no installation.
Only `machine check` gives up on one.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from scheduler.bmc import power
from scheduler.bmc.login import BmcError, BmcLogin
from scheduler.metal.tasks.stage import MachineStage
from scheduler.tasks.machine_services import ClusterUnavailable

FIRST_S: Final = 180.0
"""Most machines have called by then."""
EVERY_S: Final = 60.0
_PROBE_BYTES_MAX: Final = 8 << 20
"""A BMC and a firmware read a little of an image that they do not boot. The kernel alone is larger."""
_REACH: Final = "and check that its network reaches the nodes"


@dataclass(frozen=True, slots=True)
class Sighting:
    """One look at a machine that was told to boot from `device`, which is `pxe` or `cdrom`.

    override   as `Bmc.boot_device` gives it; None if the BMC does not answer
    served     since the start: bytes of the ISO for its BMC, or scripts for its iPXE; None if that is unknown
    """

    device: str
    override: tuple[str, bool] | None
    served: int | None

    @property
    def shows_boot(self) -> bool:
        """Tell whether the machine has fetched what it would need to boot from the device."""
        threshold = 0 if self.device == "pxe" else _PROBE_BYTES_MAX
        return (self.served or 0) > threshold

    def text(self) -> str:
        """Say what is seen, and then what to try."""
        if self.device == "pxe" and self.served:
            return (
                "its iPXE has asked for the installer, so it boots from the network; look at its screen for a missing "
                f"driver or address, {_REACH}"
            )
        if self.served and self.served > _PROBE_BYTES_MAX:
            return (
                f"its BMC has read {self.served >> 20} MiB of the ISO; look at its screen for whether that has booted, "
                f"turn Secure Boot off, {_REACH}"
            )
        seen = " and ".join(filter(None, (self._override_text(), self._served_text())))
        return f"{seen}; {self._advice()}"

    def _override_text(self) -> str:
        """Say what the BMC shows of the boot override."""
        if self.override is None:
            return "its BMC does not answer"
        device, is_persistent = self.override
        if not device:
            return "its BMC shows no unused boot override"
        if device != self.device:
            return f"its BMC shows the boot device {device} in place of {self.device}"
        return f"its BMC shows the boot device {device}" if is_persistent else "its boot override is still unused"

    def _served_text(self) -> str:
        """Say that the machine has fetched nothing, or too little, from the boot servers. Empty if that is unknown."""
        if self.served is None:
            return ""
        if self.device == "pxe":
            return "no node has heard from its iPXE"
        return "its BMC has read only the start of the ISO" if self.served else "its BMC has not fetched the ISO"

    def _advice(self) -> str:
        """Say what to try for a machine that has not booted from the device."""
        if self.override == (self.device, False):
            return "it may still test its memory, or wait for a key: look at its screen"
        if self.device == "pxe":
            return (
                "enable network boot for the NIC that has the cable, turn Secure Boot off, and check the switch's port "
                "and `ringstead machine netboot show`; or try `--boot-from media`"
            )
        return (
            "choose the virtual CD in its boot menu, turn Secure Boot off, and check that the BMC reaches the nodes; "
            "or try `--boot-from network`"
        )


async def served_count(stage: MachineStage, device: str) -> int | None:
    """Ask the boot servers what they have given to this machine so far. None if they can't tell.

    For `pxe` that is a number of scripts, and for `cdrom` the bytes of the ISO that its BMC has read.
    """
    clients = []
    if device == "pxe":
        fleet = await stage.fleet()
        clients = [mac for mac, owner in fleet.macs.items() if owner == stage.machine.id]
    elif stage.login:
        with suppress(ValueError):  # the servers know a BMC only by its address
            clients = [str(ip_address(stage.login.address.host))]
    if clients:
        with suppress(ClusterUnavailable):
            return await stage.services.served_count(clients)
    return None


async def describe_boot(stage: MachineStage) -> str:
    """Describe how far the boot has come; empty unless the machine's BMC has started it."""
    if stage.login is None or not stage.data.boot_device:
        return ""
    return (await observe(stage, stage.login)).text()


async def observe(stage: MachineStage, login: BmcLogin) -> Sighting:
    """Ask the BMC and the boot servers how far the boot has come, for a machine that its BMC has started."""
    device = stage.data.boot_device
    override = None
    with suppress(BmcError):
        override = await power.connect(login).boot_device()
    before = stage.data.earlier_served
    now = await served_count(stage, device)
    if now is None or before is None or now < before:  # a restart resets the count
        return Sighting(device, override, None)
    return Sighting(device, override, now - before)
