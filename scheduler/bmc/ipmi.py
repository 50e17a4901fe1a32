"""IPMI 2.0 over the network, by ipmitool. The password goes into its environment, which other users cannot read.

Boot options and the GUID go as raw requests (IPMI 2.0, sections 28.12, 28.13 and 22.14), whose answers are bytes. The text
that ipmitool prints for them is meant for people, and differs between its versions.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from typing import Final
from uuid import UUID

import trio

from ring.messages import short
from scheduler.bmc.login import BmcError, BmcLogin, system_uuid

TIMEOUT_S: Final = 30.0
_GET_GUID: Final = (0x06, 0x37)
_SET_BOOT_FLAGS: Final = (0x00, 0x08, 5)
_GET_BOOT_FLAGS: Final = (0x00, 0x09, 5, 0, 0)
_KEEP_BOOT_FLAGS: Final = (0x00, 0x08, 3, 0x08)
"""Otherwise the BMC forgets them unless the machine starts within 60 seconds."""
_VALID, _PERSISTENT, _UEFI = 0x80, 0x40, 0x20
_DEVICES: Final = {"pxe": 0x04, "disk": 0x08, "cdrom": 0x14, "bios": 0x18}
_DEVICE_MASK: Final = 0x3C


class _Refused(BmcError):
    """The BMC has accepted the login, but not the request."""


class Ipmi:
    """One machine; see `Bmc`. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._login = login

    async def is_off(self) -> bool:
        said = await self._run("chassis", "power", "status")
        if said not in ("Chassis Power is on", "Chassis Power is off"):
            raise BmcError(f"{self._login.address} does not say whether the power is on: {short(said)!r}")
        return said.endswith("off")

    async def cut_power(self) -> None:
        await self._run("chassis", "power", "off")

    async def power_on(self) -> None:
        await self._run("chassis", "power", "on")

    async def shut_down(self) -> None:
        await self._run("chassis", "power", "soft")

    async def set_boot_device(self, device: str, *, is_persistent: bool, is_uefi: bool | None = None) -> None:
        with suppress(_Refused):
            await self._raw(*_KEEP_BOOT_FLAGS)
        if is_uefi is None:  # the request must name a mode, and many servers have only UEFI
            now, _ = await self._boot_flags()
            is_uefi = bool(now & _UEFI or not now & _VALID)
        flags = _VALID | _PERSISTENT * is_persistent | _UEFI * is_uefi
        await self._raw(*_SET_BOOT_FLAGS, flags, _DEVICES[device], 0, 0, 0)

    async def boot_device(self) -> tuple[str, bool]:
        flags, selector = await self._boot_flags()
        device = next((name for name, code in _DEVICES.items() if code == selector & _DEVICE_MASK), "")
        return (device, bool(flags & _PERSISTENT)) if flags & _VALID and device else ("", False)

    async def identity(self) -> tuple[str, tuple[str, ...]]:
        """The GUID is read in the byte order of SMBIOS, which most BMCs use, though IPMI specifies another."""
        with suppress(_Refused, ValueError):
            return system_uuid(str(UUID(bytes_le=await self._raw(*_GET_GUID)))), ()
        return "", ()

    async def insert_media(self, url: str) -> None:
        raise BmcError(f"{self._login.address} has no virtual media; use its redfish:// URL, or boot from the network")

    async def eject_media(self) -> None:
        pass

    async def _boot_flags(self) -> tuple[int, int]:
        answer = await self._raw(*_GET_BOOT_FLAGS)  # after the parameter's version and number
        if len(answer) < 4:
            raise BmcError(f"{self._login.address} does not say what the machine boots from")
        return answer[2], answer[3]

    async def _raw(self, *request: int) -> bytes:
        said = await self._run("raw", *map(hex, request))
        try:
            return bytes.fromhex(said)
        except ValueError:
            raise BmcError(f"{self._login.address} gives a strange answer: {short(said)!r}") from None

    async def _run(self, *words: str) -> str:
        login, at = self._login, self._login.address
        program = shutil.which("ipmitool")
        if program is None:
            raise BmcError("IPMI needs ipmitool on the controller's machine: apt install ipmitool")
        command = [program, "-I", "lanplus", "-H", at.host, "-p", str(at.port), "-U", login.user, "-E", "-N2", "-R2"]
        command += ["-C", at.cipher] if at.cipher else []
        with trio.move_on_after(TIMEOUT_S):
            try:
                done = await trio.run_process(
                    [*command, *words],
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    env={"PATH": os.defpath, "LC_ALL": "C", "IPMI_PASSWORD": login.password},
                )
            except OSError as error:
                raise BmcError(f"{program} cannot be run: {error.strerror}") from error
            if done.returncode == 0:
                return done.stdout.decode(errors="replace").strip()
            why = done.stderr.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("Error: ")
            if "rsp=0x" in why or why.startswith("Set Chassis Power Control"):
                raise _Refused(f"{at} refuses the request: {short(why.rpartition(': ')[2], 200)}")
            raise BmcError(f"{at}: {short(why, 200)}; check its address, user and password")
        raise BmcError(f"{at} does not answer")
