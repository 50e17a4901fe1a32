"""IPMI 2.0 over the network, by ipmitool.

Problem: BMCs differ in the logins that they accept, and they lock users out. The text that ipmitool prints for boot
options and the GUID is meant for people, and differs between its versions.

Idea: those go as raw requests (IPMI 2.0, sections 28.12, 28.13 and 22.14), whose answers are bytes. A session asks for
the level OPERATOR, which is enough by the specification (appendix G), and leaves the cipher suite to ipmitool. Either
changes only when the BMC refuses it.

Invariants:
- The password goes into ipmitool's environment, which other users cannot read.
- A command never tries a wrong password twice, and never changes a cipher suite that the URL names.
"""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass, replace
from subprocess import CompletedProcess
from typing import Final
from uuid import UUID

import trio

from ringstead_common.messages import short
from scheduler.bmc.login import BmcAddress, BmcError, BmcLogin, BmcRefusal, system_uuid
from scheduler.bmc.vendors import Vendor, vendor_by_number

TIMEOUT_S: Final = 30.0
_GET_DEVICE_ID: Final = (0x06, 0x01)
_GET_GUID: Final = (0x06, 0x37)
_SET_BOOT_FLAGS: Final = (0x00, 0x08, 5)
_GET_BOOT_FLAGS: Final = (0x00, 0x09, 5, 0, 0)
_KEEP_BOOT_FLAGS: Final = (0x00, 0x08, 3, 0x08)
"""Otherwise the BMC forgets them unless the machine starts within 60 seconds."""
_VALID: Final = 0x80
_PERSISTENT: Final = 0x40
_UEFI: Final = 0x20
_DEVICES: Final = {"pxe": 0x04, "disk": 0x08, "cdrom": 0x14, "bios": 0x18}
_DEVICE_MASK: Final = 0x3C
_SUPERMICRO_UEFI_DISK: Final = 0x24
"""Its 0x08 is the disk of a legacy boot."""
_NEXT_CIPHER: Final = {"": "3", "3": "17"}
"""Some BMCs list a suite that they refuse. These two are the usual ones that encrypt."""
_REQUEST_REFUSED: Final = re.compile(
    r"^(?:Unable to send RAW command .*rsp=0x\w+\)|Set Chassis Power Control to .* failed"
    r"|Get Chassis Power Status failed): (.+)",
    re.MULTILINE,
)
_NO_CIPHER: Final = re.compile(
    r"(?:invalid|no matching) \w+ algorithm|no matching cipher suite|Unsupported cipher suite ID : \d+"
)
_NO_LEVEL: Final = re.compile(r"(?:unauthorized|invalid) role.*|Set Session Privilege Level to \w+ failed.*")
_NO_LOGIN: Final = re.compile(r"RAKP \d (?:HMAC is invalid|message .+)|Error in open session response .+")


class _Refused(BmcRefusal):
    """The BMC has accepted the login, but not the request."""


@dataclass(frozen=True, slots=True)
class _Session:
    """The cipher suite and the privilege level that a login asks for. An empty suite is left to ipmitool."""

    cipher: str
    level: str = "OPERATOR"


class Ipmi:
    """One machine; see `Bmc`. All methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._login = login
        self._session = _Session(login.address.cipher)

    async def is_off(self) -> bool:
        said = await self._run("chassis", "power", "status")
        if said not in ("Chassis Power is on", "Chassis Power is off"):
            raise BmcError(f"{self._login.address} does not say whether the power is on: {short(said)!r}")
        return said.endswith("off")

    async def cut_power(self) -> None:
        """Ask the BMC to switch the machine off at once. This does not wait until it is off."""
        await self._run("chassis", "power", "off")

    async def power_on(self) -> None:
        """Ask the BMC to switch the machine on. This does not wait until it is on."""
        await self._run("chassis", "power", "on")

    async def shut_down(self) -> None:
        """Ask the operating system to shut down, as the power button does."""
        await self._run("chassis", "power", "soft")

    async def set_boot_device(self, device: str, *, is_persistent: bool, is_uefi: bool | None = None) -> None:
        """Set the boot flags for a device, and read them back. Without `is_uefi` the mode stays, or else is UEFI."""
        with suppress(_Refused):
            await self._raw(*_KEEP_BOOT_FLAGS)
        if is_uefi is None:  # the request must name a mode, and many servers have only UEFI
            now, _ = await self._boot_flags()
            is_uefi = bool(now & _UEFI or not now & _VALID)
        flags = _VALID
        if is_persistent:
            flags |= _PERSISTENT
        if is_uefi:
            flags |= _UEFI
        selector = _DEVICES[device]
        if device == "disk" and is_uefi and await self.vendor() is Vendor.SUPERMICRO:
            selector = _SUPERMICRO_UEFI_DISK
        await self._raw(*_SET_BOOT_FLAGS, flags, selector, 0, 0, 0)
        try:
            shown, _ = await self.boot_device()
        except _Refused:
            return
        if shown != device and await self.is_off():  # a firmware that runs may have taken the flags already
            at = self._login.address
            raise BmcRefusal(f"{at} has accepted the boot device {device}, but shows {shown or 'none'}")

    async def boot_device(self) -> tuple[str, bool]:
        """Return the device of the boot override, or empty for none or an unknown one, and whether it is persistent."""
        flags, selector = await self._boot_flags()
        selector &= _DEVICE_MASK
        device = next((name for name, code in _DEVICES.items() if code == selector), "")
        if selector == _SUPERMICRO_UEFI_DISK and await self.vendor() is Vendor.SUPERMICRO:
            device = "disk"
        if not (flags & _VALID and device):
            return "", False
        return device, bool(flags & _PERSISTENT)

    async def clear_boot_device(self) -> None:
        """Remove the boot override, if there is one. Raises BmcRefusal if the BMC keeps it."""
        device, _ = await self.boot_device()
        if not device:
            return
        await self._raw(*_SET_BOOT_FLAGS, 0, 0, 0, 0, 0)
        device, _ = await self.boot_device()
        if device:
            raise BmcRefusal(f"{self._login.address} keeps the boot device {device}")

    async def vendor(self) -> Vendor:
        with suppress(_Refused):
            device_id = await self._raw(*_GET_DEVICE_ID)
            return vendor_by_number(int.from_bytes(device_id[6:9], "little"))
        return Vendor.OTHER

    async def identity(self) -> tuple[str, tuple[str, ...]]:
        """Return the machine's UUID, or empty if the BMC does not tell, and no MACs.

        The GUID is read in the byte order of SMBIOS, which most BMCs use, though IPMI specifies another.
        """
        with suppress(_Refused, ValueError):
            guid = UUID(bytes_le=await self._raw(*_GET_GUID))
            return system_uuid(str(guid)), ()
        return "", ()

    async def insert_media(self, url: str) -> None:
        """Raise BmcRefusal: IPMI has no virtual media."""
        raise BmcRefusal(
            f"{self._login.address} has no virtual media; use its redfish:// URL, or boot from the network"
        )

    async def eject_media(self) -> None:
        """Do nothing: IPMI has no virtual media."""

    async def _boot_flags(self) -> tuple[int, int]:
        """Read the first two bytes of the boot flags: the flags themselves, and the selector of the device."""
        answer = await self._raw(*_GET_BOOT_FLAGS)  # after the parameter's version and number
        if len(answer) < 4:
            raise BmcError(f"{self._login.address} does not say what the machine boots from")
        return answer[2], answer[3]

    async def _raw(self, *request: int) -> bytes:
        """Send a raw IPMI request, and return the bytes of its answer."""
        said = await self._run("raw", *map(hex, request))
        try:
            return bytes.fromhex(said)
        except ValueError:
            raise BmcError(f"{self._login.address} gives a strange answer: {short(said)!r}") from None

    async def _run(self, *words: str) -> str:
        """Run a command of ipmitool and return its output. Retry with another cipher suite or a higher level if needed."""
        at = self._login.address
        session = self._session
        tried = set()
        failures = []
        with trio.move_on_after(TIMEOUT_S):
            while session not in tried:
                tried.add(session)
                done = await self._ipmitool(session, words)
                if done.returncode == 0:
                    self._session = session
                    return done.stdout.decode(errors="replace").strip()
                said = done.stderr.decode(errors="replace")
                failures.append(_failure(at, said))
                session = _next_session(session, said, may_change_cipher=not at.cipher)
        if not failures:
            raise BmcError(f"{at} does not answer")
        # The level ADMINISTRATOR is only a guess, so its refusal says less than the one that has led to it.
        refusals = [each for each in failures if isinstance(each, BmcRefusal)]
        raise refusals[0] if refusals else failures[-1]

    async def _ipmitool(self, session: _Session, words: tuple[str, ...]) -> CompletedProcess[bytes]:
        """Run ipmitool once, with this session's options, and return the ended process, even a failed one."""
        login = self._login
        at = login.address
        program = shutil.which("ipmitool")
        if program is None:
            raise BmcError("IPMI needs ipmitool on the controller's machine: apt install ipmitool")
        command = [program, "-I", "lanplus", "-H", at.host, "-p", str(at.port), "-U", login.user, "-E", "-N2", "-R2"]
        command += ["-v", "-L", session.level]  # only with -v does it say why a login fails
        if session.cipher:
            command += ["-C", session.cipher]
        try:
            return await trio.run_process(
                [*command, *words],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                env={"PATH": os.defpath, "LC_ALL": "C", "IPMI_PASSWORD": login.password},
            )
        except OSError as error:
            raise BmcError(f"{program} cannot be run: {error.strerror}") from error


def _next_session(session: _Session, said: str, *, may_change_cipher: bool) -> _Session:
    """Choose what to try after ipmitool has failed with these messages; the same session if nothing would help."""
    refusal = _REQUEST_REFUSED.search(said)
    if refusal:
        return replace(session, level="ADMINISTRATOR") if "privilege" in refusal[1].lower() else session
    is_wrong_cipher = _NO_CIPHER.search(said) or "invalid role" in said  # each suite has a highest level
    if is_wrong_cipher and may_change_cipher and session.cipher in _NEXT_CIPHER:
        return replace(session, cipher=_NEXT_CIPHER[session.cipher])
    return replace(session, level="ADMINISTRATOR") if _NO_LEVEL.search(said) else session


def _failure(at: BmcAddress, said: str) -> BmcError:
    """Turn the messages of a failed ipmitool into an error with advice. Its last message is mostly the least exact."""
    if found := _REQUEST_REFUSED.search(said):
        kind = BmcError if "busy" in found[1].lower() else _Refused
        return kind(f"{at} refuses the request: {short(found[1], 200)}")
    if found := _NO_CIPHER.search(said):
        return BmcError(f"{at} refuses the cipher suite: {short(found[0], 200)}; name one that it has with ?cipher=N")
    if found := _NO_LEVEL.search(said):
        return BmcRefusal(f"{at}: {short(found[0], 200)}; its user needs the privilege OPERATOR or higher")
    if found := _NO_LOGIN.search(said):
        return BmcError(f"{at} refuses the login: {short(found[0], 200)}; check its user and password")
    if "Get Auth Capabilities error" in said:
        return BmcError(f"{at} does not answer; check its address, and that IPMI over LAN is on")
    why = said.strip().rpartition("\n")[2].removeprefix("Error: ")
    return BmcError(f"{at}: {short(why, 200)}; check its address, user and password")
