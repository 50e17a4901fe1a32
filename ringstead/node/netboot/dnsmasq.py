"""dnsmasq as a child of the agent. Its log goes into the agent's.

Invariant: it never outlives the agent, because it would lease addresses by old settings. The kernel kills it when its
parent thread ends, unless it changes its user or group. So the main thread starts it, and it keeps both.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Final

import structlog
import trio

from ringstead.settings.cluster_key import write_private

START_S_MAX: Final = 10.0
_NO_RIGHTS: Final = (
    "dnsmasq needs CAP_NET_ADMIN and CAP_NET_BIND_SERVICE; add them to AmbientCapabilities and CapabilityBoundingSet "
    "with `systemctl edit ringstead`, and restart the node"
)

log = structlog.get_logger("ringstead.netboot")


def find_dnsmasq() -> str | None:
    return shutil.which("dnsmasq", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


def command(file: Path) -> list[str]:
    """`--user` and `--group` matter only to root, which would otherwise change them."""
    options = ["--keep-in-foreground", "--pid-file", "--log-facility=-", "--user=root", "--group=root"]
    return ["setpriv", "--pdeathsig=KILL", find_dnsmasq() or "dnsmasq", f"--conf-file={file}", *options]


class Dnsmasq:
    """One process, with one set of settings."""

    def __init__(self, settings: str, folder: Path) -> None:
        """Raises OSError."""
        self.settings = settings
        write_private(file := folder / "dnsmasq.conf", settings)
        self._process = subprocess.Popen(  # trio would start it from a thread that ends
            command(file),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env={**os.environ, "LC_ALL": "C"},
        )
        self._complaint = ""
        self._has_started = False
        self._tried = trio.Event()

    @property
    def runs(self) -> bool:
        return self._process.poll() is None

    async def start(self, nursery: trio.Nursery) -> str:
        """Wait until it serves, or return why it does not. It ends with the nursery at the latest."""
        nursery.start_soon(self._watch)
        with trio.move_on_after(START_S_MAX):
            await self._tried.wait()
        if self._has_started:
            return ""
        self.stop()
        if re.search(r"required capability|bind .*: Permission denied", self._complaint):
            return _NO_RIGHTS
        return f"dnsmasq does not start: {self._complaint or 'it said nothing'}"

    def stop(self) -> None:
        """Its ports are free afterwards."""
        self._process.kill()
        self._process.wait()

    def reload(self) -> None:
        """Have it read the reserved addresses again."""
        self._process.send_signal(signal.SIGHUP)

    async def _watch(self) -> None:
        assert self._process.stderr is not None
        rest = b""
        try:
            async with trio.lowlevel.FdStream(os.dup(self._process.stderr.fileno())) as output:
                async for piece in output:
                    *lines, rest = (rest + piece).split(b"\n")
                    for line in filter(None, lines):
                        self._note(line.decode(errors="replace").split(": ", 1)[-1])
        finally:
            self.stop()
            self._process.stderr.close()
            self._tried.set()

    def _note(self, line: str) -> None:
        log.info("dnsmasq", said=line)
        self._complaint = self._complaint or line
        if line.startswith("started, version"):
            self._has_started = True
            self._tried.set()
