"""dnsmasq as a child of the agent. Its log goes into the agent's.

Invariant: it never outlives the agent, because it would lease addresses by old settings. The kernel kills it when its
parent thread ends, unless it changes its user or group. So the main thread starts it, and it keeps both.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Final

import structlog
import trio

from ringstead.settings.cluster_key import write_private

START_S_MAX: Final = 10.0
RETRY_S: Final = 10.0

log = structlog.get_logger("ringstead.netboot")


def find_dnsmasq() -> str | None:
    return shutil.which("dnsmasq", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


class Dnsmasq:
    """One set of settings. `problem` is empty while it serves."""

    def __init__(self, settings: str, folder: Path) -> None:
        self.settings = settings
        self.problem = "dnsmasq is starting"
        self._file = folder / "dnsmasq.conf"
        self._process: subprocess.Popen[bytes] | None = None
        self._scope = trio.CancelScope()
        self._tried = trio.Event()

    async def start(self, nursery: trio.Nursery) -> None:
        """Returns when it serves or has failed. It is started again whenever it ends. Raises OSError."""
        write_private(self._file, self.settings)
        nursery.start_soon(self._keep_running)
        with trio.move_on_after(START_S_MAX):
            await self._tried.wait()

    def stop(self) -> None:
        """Its ports are free afterwards."""
        self._scope.cancel()
        self._end()

    def reload(self) -> None:
        """Have it read the reserved addresses again."""
        if self._process is not None:
            self._process.send_signal(signal.SIGHUP)

    async def _keep_running(self) -> None:
        with self._scope:
            while True:
                await trio.lowlevel.checkpoint()
                try:
                    self.problem = await self._run()
                except OSError as error:
                    self.problem = f"dnsmasq cannot be started: {error}"
                finally:
                    self._end()
                self._tried.set()
                await trio.sleep(RETRY_S)

    async def _run(self) -> str:
        """Returns why it has ended."""
        options = [f"--conf-file={self._file}", "--keep-in-foreground", "--pid-file", "--log-facility=-"]
        self._process = process = subprocess.Popen(  # noqa: ASYNC220 (trio would start it from a thread that ends)
            ["setpriv", "--pdeathsig=KILL", find_dnsmasq() or "dnsmasq", *options, "--user=root", "--group=root"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env={**os.environ, "LC_ALL": "C"},
        )
        assert process.stderr is not None
        complaint, rest = "", b""
        with process.stderr:
            output = trio.lowlevel.FdStream(os.dup(process.stderr.fileno()))
        async with output:
            async for piece in output:
                *lines, rest = (rest + piece).split(b"\n")
                for line in filter(None, lines):
                    text = line.decode(errors="replace").split(": ", 1)[-1]
                    log.info("dnsmasq", said=text)
                    if text.startswith("started, version"):
                        self.problem = ""
                        self._tried.set()
                    complaint = complaint or text
        return f"dnsmasq does not start: {complaint or 'it said nothing'}" if self.problem else "dnsmasq has died"

    def _end(self) -> None:
        if (process := self._process) is not None:
            self._process = None
            process.kill()
            process.wait()
