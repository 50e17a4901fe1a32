"""IPMI 2.0 over the network, by ipmitool. The password goes into its environment, which other users cannot read."""

from __future__ import annotations

import os
import shutil
from typing import Final

import trio

from ring.messages import short
from scheduler.bmc.login import BmcError, BmcLogin

TIMEOUT_S: Final = 30.0


class Ipmi:
    """One machine. Both methods raise BmcError."""

    def __init__(self, login: BmcLogin) -> None:
        self._login = login

    async def is_off(self) -> bool:
        said = await self._power("status")
        if said not in ("Chassis Power is on", "Chassis Power is off"):
            raise BmcError(f"{self._login.address} does not say whether the power is on: {short(said)!r}")
        return said.endswith("off")

    async def cut_power(self) -> None:
        """Ask for it, without a shutdown of the operating system."""
        await self._power("off")

    async def _power(self, verb: str) -> str:
        login, at = self._login, self._login.address
        program = shutil.which("ipmitool")
        if program is None:
            raise BmcError("IPMI needs ipmitool on the controller's machine: apt install ipmitool")
        command = [program, "-I", "lanplus", "-H", at.host, "-p", str(at.port), "-U", login.user, "-E", "-N2", "-R2"]
        command += ["-C", at.cipher] if at.cipher else []
        with trio.move_on_after(TIMEOUT_S):
            try:
                done = await trio.run_process(
                    [*command, "chassis", "power", verb],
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
            raise BmcError(f"{at}: {short(why, 200)}; check its address, user and password")
        raise BmcError(f"{at} does not answer")
