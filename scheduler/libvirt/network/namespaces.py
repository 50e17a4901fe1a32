"""Named network namespaces, and the programs that configure them. They outlive the agent, and end with the host's boot."""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.network_needs import PATH
from storage_node.linux import memory_file

FOLDER: Final = Path("/run/netns")
ENVIRONMENT: Final = {"PATH": PATH, "LC_ALL": "C"}
PROGRAM_S_MAX: Final = 60.0
_OWN: Final = Path("/proc/thread-self/ns/net")
"""The host's, outside `Namespace.entered`."""
_CLONE_NEWNET: Final = 0x4000_0000
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class ProgramFailed(Refused):
    """The host's: a program is missing, or the kernel has refused what it asked for."""


def _enter(descriptor: int) -> None:
    if _LIBC.setns(descriptor, _CLONE_NEWNET):
        raise OSError(number := ctypes.get_errno(), os.strerror(number))


@dataclass(frozen=True, slots=True)
class Namespace:
    """A network namespace; without a name, the host's own. Methods raise ProgramFailed and OSError."""

    name: str = ""

    @property
    def path(self) -> Path:
        """The path at which the namespace is mounted.

        /proc/self would name the main thread's namespace, and that thread enters others.
        """
        return FOLDER / self.name if self.name else _OWN

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Put this thread inside. Sockets and processes that it makes stay there. Don't await in this block."""
        with _OWN.open("rb") as before, self.path.open("rb") as inside:
            _enter(inside.fileno())
            try:
                yield
            finally:
                _enter(before.fileno())

    async def run(self, *arguments: str | Path, text: str = "", check: bool = True) -> str:
        """The output of a program that gets `text` as its input. Cancelling waits for it."""

        def run() -> subprocess.CompletedProcess[str]:
            # A pipe would end early if the agent is killed, and the program would carry out half of its input.
            with memory_file("input") as whole, self.entered():
                whole.write(text.encode())
                whole.seek(0)
                return subprocess.run(
                    arguments,
                    stdin=whole,
                    env=ENVIRONMENT,
                    capture_output=True,
                    text=True,
                    errors="replace",
                    timeout=PROGRAM_S_MAX,
                    check=False,
                )

        try:
            done = await trio.to_thread.run_sync(run)
        except subprocess.TimeoutExpired:
            raise ProgramFailed(f"{arguments[0]} did not finish in {PROGRAM_S_MAX:.0f} s") from None
        except FileNotFoundError as error:
            if error.filename != arguments[0]:
                raise
            raise ProgramFailed(f"the program {arguments[0]} is not installed") from None
        if check and done.returncode:
            raise ProgramFailed(f"{arguments[0]} failed: {short(' '.join(done.stderr.split()), 400)}")
        return done.stdout

    async def batch(self, program: str, *lines: str, check: bool = True) -> None:
        """Run these commands of `ip`, `bridge` or `tc` in one process.

        With `check` the first failure ends them; without, failures are ignored.
        """
        if lines:
            await self.run(program, *(() if check else ("-force",)), "-batch", "-", text="\n".join(lines), check=check)

    async def nft(self, script: str) -> None:
        """Load a script of nftables in one transaction."""
        await self.run("nft", "-f", "-", text=script)

    async def show(self, *arguments: str) -> list[dict[str, Any]]:
        """What `ip` lists, such as `link show`."""
        return list(json.loads(await self.run("ip", "-json", "-details", *arguments) or "[]"))

    def sysctl(self, values: Mapping[str, int | str]) -> None:
        """Change kernel settings in the namespace. Keys are paths below /proc/sys/net."""
        with self.entered():
            for key, value in values.items():
                Path("/proc/sys/net", key).write_text(str(value))


HOST: Final = Namespace()
