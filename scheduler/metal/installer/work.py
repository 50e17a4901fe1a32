"""What all work on an order shares: its error, its progress, and running a program."""

from __future__ import annotations

import logging
import signal
import subprocess
import threading
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import Report

MIB: Final = 1 << 20
log: Final = logging.getLogger("installer")


class InstallError(Exception):
    """An order cannot be carried out. The text is one line for the operator."""


class Progress:
    """The report of one order. Each update is also a point at which the work ends if the order was withdrawn."""

    def __init__(self, order_id: str = "") -> None:
        self.report = Report(order_id)
        self.withdrawn = threading.Event()
        self.has_opened_disk = False

    def begin(self, step: str, total_bytes: int = 0) -> None:
        """Log and report the start of a new step. Raises InstallError if the order was withdrawn."""
        self.advance(0)
        log.info("%s", step)
        self.report = Report(self.report.order_id, step, 0, total_bytes)

    def advance(self, done_bytes: int) -> None:
        """Add to the bytes that this step has done. Raises InstallError if the order was withdrawn; 0 only checks that."""
        if self.withdrawn.is_set():
            raise InstallError("the order was withdrawn")
        if done_bytes:
            self.report = replace(self.report, done_bytes=self.report.done_bytes + done_bytes)


def run(*command: str | Path, given: str = "", accept: tuple[int, ...] = ()) -> str:
    """Run a program with `given` as its input, and return its output.

    Raises InstallError with its last line, unless its exit code is 0 or in `accept`.
    """
    done = subprocess.run(command, input=given, capture_output=True, encoding="utf-8", errors="replace", check=False)
    if done.returncode == -signal.SIGILL:
        raise InstallError(f"the processor lacks an instruction that {command[0]} needs; a node needs x86-64-v2")
    if done.returncode and done.returncode not in accept:
        lines = [line for line in done.stderr.splitlines() if line[:1].strip()]
        raise InstallError(lines[-1] if lines else f"{command[0]} ended with code {done.returncode}")
    return done.stdout


def read_text(path: Path) -> str:
    """Read a value in /sys or /proc, without the blanks around it; empty if the kernel has none."""
    try:
        return path.read_text(errors="replace").strip("\0 \t\n")
    except OSError:
        return ""


def size_text(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 30):.2f} GiB" if size_bytes >= 1 << 30 else f"{size_bytes / MIB:.1f} MiB"
