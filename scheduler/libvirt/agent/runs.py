"""How each guest's last run has ended, so that the controller restarts one that has crashed.

Problem: libvirt forgets a transient domain with its end, and only an event tells a crash from a shutdown.

Idea: the host keeps what the events say in a file for each VM. A run whose end nobody saw counts as a failure: the host has
lost power, or the guest ended while the agent was away. Crashes in quick succession delay the next start.

When the host shuts down, the service libvirt-guests presses each guest's power button while the agent still runs. The event
is that of a guest which wants to be off. But the service first lists the guests in a file, and removes that at its next
start. While the file is there, a guest that ends counts as interrupted, and none starts.

Rejected: restarting the guest here. The controller knows whether it is wanted, and which task may be working on it.

Invariant: the files are hints. Without one, as on a full disk, the controller still restarts the guests of a rebooted host.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from scheduler.drivers.stalls import Ending, Stall, StallReason
from scheduler.libvirt.agent.files import Unreadable, read_record, write_record
from scheduler.libvirt.agent.vms import Vms
from scheduler.libvirt.model import Vm

STEADY_S: Final = 600.0
"""After a run of this length, earlier crashes no longer count."""
DELAYS_S: Final = (0, 10, 20, 40, 80, 160, 300)
"""Before the start that follows the first crash in a row, the second, and so on."""
_SHUTDOWN_LIST: Final = Path("/var/lib/libvirt/libvirt-guests")
_HOST_SHUTDOWN: Final = Stall(
    StallReason.HOST_SHUTDOWN, "libvirt-guests has shut it down; it starts when its host or that service starts again"
)

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True, slots=True)
class Run:
    """A guest's present or last run. Pure."""

    boot: str
    since_s: float
    """When it began or ended, by the monotonic clock of that boot."""
    ending: Ending | None = None
    """None while it lasts."""
    crash_count: int = 0

    def ended(self, ending: Ending, now_s: float) -> Run:
        """Return the run as ended in this way. The first report of its end counts."""
        if self.ending is not None:
            return self
        if ending is not Ending.FAILURE:
            return Run(self.boot, now_s, ending)
        return Run(self.boot, now_s, ending, self.crash_count + 1 if now_s - self.since_s < STEADY_S else 1)

    def seen_in(self, boot: str) -> Run:
        """A guest that was shut down in an earlier boot may have been so because its host was."""
        if boot == self.boot:
            return self
        return Run(boot, 0.0, Ending.FAILURE if self.ending in (None, Ending.FAILURE) else Ending.UNKNOWN)

    def back_off(self, now_s: float) -> Stall | None:
        """Why it must not start again yet."""
        delay_s = DELAYS_S[min(max(self.crash_count, 1), len(DELAYS_S)) - 1]
        if self.ending is not Ending.FAILURE or now_s >= self.since_s + delay_s:
            return None
        text = f"it has crashed {self.crash_count} times in a row, and starts again after {delay_s} s"
        return Stall(StallReason.CRASH_LOOP, f"{text}; libvirt's log on its host says why")


def is_shutting_down() -> bool:
    """Whether libvirt-guests has been stopped in this boot. The list of a disabled service outlasts reboots."""
    try:
        return 0 <= time.time() - _SHUTDOWN_LIST.stat().st_mtime < time.monotonic()
    except OSError:
        return False


class Runs:
    """The runs of all VMs of one host."""

    def __init__(self, vms: Vms, boot: str, changed: Callable[[], None]) -> None:
        """Read the runs from their files."""
        self._vms = vms
        self._boot = boot
        self._changed = changed
        self._runs: dict[str, Run] = {}
        """By the VM's uuid."""
        self._noted = trio.Event()
        for vm in vms:
            with suppress(Unreadable, OSError):
                if (run := read_record(vms.files(vm.server_id).run, Run)) is not None:
                    self._runs[vm.uuid] = run.seen_in(boot)
        self._stored = dict(self._runs)

    def of(self, vm: Vm) -> Run:
        """Return the VM's last run. Its ending is unknown if the VM has not run here."""
        return self._runs.get(vm.uuid) or Run(self._boot, 0.0, Ending.UNKNOWN)

    def note(self, uuid: str, ending: Ending | None) -> None:
        """Note that a domain has ended, or with None that it has begun."""
        if (vm := next((each for each in self._vms if each.uuid == uuid), None)) is None:
            return
        run, now_s = self.of(vm), time.monotonic()
        if ending is not None and run.ending is None and is_shutting_down():
            self.note_interrupted(uuid)
        elif ending is not None:
            self._runs[uuid] = run.ended(ending, now_s)
        elif run.ending is not None:
            self._runs[uuid] = replace(run, since_s=now_s, ending=None)
        if ending is Ending.FAILURE and run.ending is None:
            log.warning("a guest has ended without a shutdown", server=vm.name)
        self._noted.set()

    def note_interrupted(self, uuid: str) -> None:
        """Mark a VM whose guest has not crashed here, but was lost in a takeover, or may be lost in a migration."""
        self._runs[uuid] = Run(self._boot, time.monotonic(), Ending.FAILURE)
        self._noted.set()

    def catch_up(self, active: Collection[str]) -> None:
        """Note the starts and crashes that were missed without libvirt's events. `active` has the uuids of its domains."""
        for vm in self._vms:
            if vm.uuid in active or self.of(vm).ending is None:
                self.note(vm.uuid, None if vm.uuid in active else Ending.FAILURE)

    def stall(self, uuid: str) -> Stall | None:
        """Why a VM that is off must not start again yet."""
        if (run := self._runs.get(uuid)) is None or run.ending is not Ending.FAILURE:
            return None
        return _HOST_SHUTDOWN if is_shutting_down() else run.back_off(time.monotonic())

    def _backing_off(self) -> set[str]:
        return {uuid for uuid in self._runs if self.stall(uuid)}

    async def keep(self) -> None:
        """Write the files, and change the host's report when a delay is over. Runs until cancelled."""
        while True:
            self._noted = trio.Event()
            waiting = self._backing_off()
            vms = [vm for vm in self._vms if vm.uuid in self._runs]
            self._runs = {vm.uuid: self._runs[vm.uuid] for vm in vms}
            before = self._stored
            self._stored = dict(self._runs)
            for vm in (each for each in vms if before.get(each.uuid) != self._stored[each.uuid]):
                await trio.to_thread.run_sync(self._write, vm, self._stored[vm.uuid])
            while waiting and waiting <= self._backing_off() and not self._noted.is_set():
                with trio.move_on_after(1.0):
                    await self._noted.wait()
            if waiting:
                self._changed()
            else:
                await self._noted.wait()

    def _write(self, vm: Vm, run: Run) -> None:
        path = self._vms.files(vm.server_id).run
        try:
            write_record(path, run)
        except OSError:
            with suppress(OSError):
                path.unlink()
