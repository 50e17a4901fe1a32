"""Calling the cluster, and working on its order meanwhile. The ramdisk and the first boot share this.

Invariants: at most one order works at a time; no order id works twice; an order stops when a reply no longer has it. While
the cluster does not answer, the order goes on.
"""

from __future__ import annotations

import logging
import threading
import traceback
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Caller, Inventory, Order, Reply, Report
from scheduler.metal.installer.cluster import Cluster
from scheduler.metal.installer.work import InstallError, Progress, log, read_text

TOO_OLD: Final = "this installer is too old for the order; run `ringstead machine image`, and boot the machine again"


class LogTail(logging.Handler):
    """Keeps the end of the log, for the calls."""

    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        """Append a log record to `text`, and drop the oldest characters beyond the limit."""
        line = f"{record.relativeCreated / 1000:7.1f} {record.getMessage()}\n"
        self.text = (self.text + line)[-protocol.LOG_CHARACTERS_MAX :]


class Session:
    """The calls of one boot to the cluster, and the order that they bring.

    `carry_out` does an order's work. It runs in a thread, and raises InstallError.
    """

    def __init__(self, cluster: Cluster, secret: str, carry_out: Callable[[Order, Progress], None]) -> None:
        self._cluster = cluster
        self._secret = secret
        self._carry_out = carry_out
        self._boot_id = read_text(Path("/proc/sys/kernel/random/boot_id"))
        self._begun: set[str] = set()
        self._progress = Progress()
        self._ended = threading.Event()
        self._said = ""
        self.log = LogTail()

    @property
    def report(self) -> Report:
        """How the present or last order is doing."""
        return self._progress.report

    @property
    def is_working(self) -> bool:
        """Whether an order has begun and not yet ended."""
        return bool(self._begun) and not self.report.is_ended

    def call(self, caller: Caller, report: Report, inventory: Inventory | None = None) -> Reply | None:
        """Call the cluster once, and start or stop an order as its reply says. Returns None if no server answers.

        Take `report` before the inventory, which an order renews at its end.
        """
        call = Call(self._secret, caller, self._boot_id, inventory, report, self.log.text)
        try:
            reply = self._cluster.call(call)
        except InstallError as error:
            self._say(str(error))
            return None
        self._say(reply.message)
        if self.is_working and (reply.order is None or reply.order.id != self.report.order_id):
            self._progress.withdrawn.set()
        elif reply.order is not None and reply.order.id not in self._begun:
            self._begun.add(reply.order.id)
            self._progress = Progress(reply.order.id)
            threading.Thread(target=self._work, args=(reply.order, self._progress), daemon=True).start()
        return reply

    def pause(self) -> None:
        """Block until the next call is due, or the order ends."""
        if self._ended.wait(protocol.CALL_S):
            self._ended.clear()

    def _say(self, message: str) -> None:
        """Log a message, unless it is empty or repeats the last one."""
        if message and message != self._said:
            log.info("%s", message)
        self._said = message

    def _work(self, order: Order, progress: Progress) -> None:
        """Carry out an order, and put its end and its error, if any, into its report. This is the order's thread."""
        why = ""
        try:
            self._carry_out(order, progress)
        except (InstallError, OSError) as error:
            why = str(error)
        except Exception as error:  # a defect of ours must end the order too, or the operator would wait in vain
            log.info("%s", traceback.format_exc())
            why = f"the installer has failed: {error!r}"
        log.info("%s", f"failed: {why}" if why else "done")
        is_untouched = bool(why) and not progress.has_opened_disk
        progress.report = replace(
            progress.report, is_ended=True, error=" ".join(why.split()), is_untouched=is_untouched
        )
        self._ended.set()
