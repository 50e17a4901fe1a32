"""The steps of an exercise in their order, and how each one ends in a finding.

A failed step skips only the steps that need it, so that one run finds several faults.
"""

from __future__ import annotations

import traceback
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

import structlog
import trio

from scheduler.drivers.capabilities import Unsupported
from scheduler.drivers.checks import CheckVerbs, Finding, Status, check_verbs
from scheduler.drivers.hypervisor import HypervisorError, Unreachable
from scheduler.errors import SchedulerError
from scheduler.exercise import network_steps as networks
from scheduler.exercise import server_steps as servers
from scheduler.exercise import volume_steps as volumes
from scheduler.exercise.scratch import Mismatch, Problem, Scratch, Skip

log = structlog.get_logger("scheduler.exercise")

AREA: Final = "exercise"
SEND_REPORT: Final = "This may be a fault of Ringstead. Send the report to its maintainers."
Act: TypeAlias = Callable[[Scratch], Awaitable[str | None]]


@dataclass(frozen=True, slots=True)
class Step:
    """One step. It runs only if those in `needs` have passed."""

    name: str
    act: Act
    needs: tuple[Act, ...] = ()


_VOLUME: Final = (volumes.create_volume,)
_IMPORTED: Final = (volumes.import_raw,)
_EXPORTED: Final = (volumes.export_raw,)
_SERVER: Final = (servers.create_server,)
_STARTED: Final = (servers.start_server,)
_TOOLS: Final = (servers.await_tools,)
_SPARE: Final = (servers.create_spare,)
_MOVES: Final = (servers.suspend_server, servers.move_live, servers.move_disks_live)
"""These need the guest tools only on some pools."""

STEPS: Final = (
    Step("write and remove a task mark", volumes.mark_pool),
    Step("create a volume", volumes.create_volume),
    Step("grow a volume", volumes.grow_volume, _VOLUME),
    Step("import a raw image", volumes.import_raw, _VOLUME),
    Step("export a raw disk", volumes.export_raw, _IMPORTED),
    Step("import and export a VHD", volumes.transfer_vhd, _EXPORTED),
    Step("clone a cached image", volumes.clone_image, _EXPORTED),
    Step("snapshot a volume", volumes.snapshot_volume, _IMPORTED),
    Step("copy a snapshot", volumes.copy_snapshot, (volumes.snapshot_volume, *_EXPORTED)),
    Step("replace a volume, as a restore does", volumes.restore_volume, _EXPORTED),
    Step("delete volumes and snapshots", volumes.delete_volumes, _VOLUME),
    Step("create and delete a VLAN", networks.create_vlan),
    Step("create a private network", networks.create_network),
    Step("create a server", servers.create_server, _IMPORTED),
    Step("rename a server", servers.rename_server, _SERVER),
    Step("change memory and vCPUs", servers.resize_server, _SERVER),
    Step("insert and remove a rescue disk and a CD", servers.rescue_server, _SERVER),
    Step("write a config drive", servers.write_disk, (*_SERVER, *_EXPORTED)),
    Step("read changed blocks, as a backup does", servers.track_changes, (servers.write_disk, volumes.snapshot_volume)),
    Step("replace a disk, as a rebuild does", servers.replace_disk, (servers.write_disk,)),
    Step("attach and detach a volume, stopped", servers.attach_halted, (*_SERVER, *_VOLUME)),
    Step("add and remove a locked NIC, stopped", networks.lock_nic, (*_SERVER, networks.create_network)),
    Step("start a server", servers.start_server, _SERVER),
    Step("open the console", servers.open_console, _STARTED),
    Step("pause and unpause", servers.pause_server, _STARTED),
    Step("reset", servers.reset_server, _STARTED),
    Step("write data for the guest", networks.write_guest_data, _STARTED),
    Step("apply and remove a security group", networks.filter_traffic, (*_STARTED, networks.create_network)),
    Step("wait for the guest tools", servers.await_tools, _STARTED),
    Step("attach and detach a volume, running", servers.attach_running, (*_TOOLS, *_VOLUME)),
    Step("add and remove a NIC, running", networks.plug_nic, (*_TOOLS, networks.create_network)),
    Step("suspend and resume", servers.suspend_server, _TOOLS),
    Step("move to another host, running", servers.move_live, _TOOLS),
    Step("move with the disk, running", servers.move_disks_live, _TOOLS),
    Step("reboot cleanly", servers.reboot_server, _TOOLS),
    Step("shut down cleanly", servers.shut_down, _TOOLS),
    Step("move with the disk, stopped", servers.move_disks_halted, _SERVER),
    Step("snapshot and revert a server", servers.snapshot_server, _SERVER),
    Step("delete a server", servers.delete_server, _SERVER),
    Step("create a server on a volume", servers.create_spare, _VOLUME),
    Step("start with UEFI, restore boot settings", servers.boot_uefi, (*_SPARE, *_STARTED)),
    Step("disown and adopt a server", servers.adopt_spare, _SPARE),
    Step("remove a VM and keep its volume", servers.remove_spare, _SPARE),
)

NEVER_EXERCISED: Final[Mapping[str, tuple[str, str]]] = {
    "set_host_enabled": ("disable a host", "it would affect other servers"),
    "declare_dead": ("declare a host dead", "it would affect other servers"),
}
"""By operation of `Hypervisor`: what it does, and why no step uses it."""


async def run_steps(
    scratch: Scratch, begin: Callable[[str], Awaitable[None]], found: Callable[[Finding], None]
) -> None:
    """Run all steps. `begin` is told each one's name before it changes anything, and `found` its result."""
    obstacles: dict[Act, str] = {}
    for step in STEPS:
        needs = _STARTED if step.act in _MOVES and not scratch.moves_need_tools else step.needs
        if obstacle := next((obstacles[need] for need in needs if need in obstacles), ""):
            obstacles[step.act] = obstacle
            found(Finding(AREA, step.name, Status.SKIPPED, obstacle))
            continue
        await begin(step.name)
        began_at = trio.current_time()
        finding, error = await _run(step, scratch)
        found(replace(finding, took_s=round(trio.current_time() - began_at, 2)))
        if finding.status is not Status.OK:
            obstacles[step.act] = finding.seen if finding.status is Status.SKIPPED else f"needs: {step.name}"
        if isinstance(error, Unreachable) and not await _answers(scratch):
            found(Finding(AREA, "the remaining steps", Status.SKIPPED, "the pool does not answer any more"))
            return
    for name, reason in NEVER_EXERCISED.values():
        found(Finding(AREA, name, Status.SKIPPED, reason))


async def _run(step: Step, scratch: Scratch) -> tuple[Finding, Exception | None]:
    checks = check_verbs(scratch.pool)
    try:
        return Finding(AREA, step.name, Status.OK, await step.act(scratch) or ""), None
    except (Skip, Unsupported) as reason:
        return Finding(AREA, step.name, Status.SKIPPED, checks.without_secrets(str(reason))), None
    except Exception as error:  # a real pool's answer may bring out a defect, and the report is there to show it
        return failed(checks, AREA, step.name, error), first_cause(error)


async def _answers(scratch: Scratch) -> bool:
    """Return whether the pool still answers. Without this look, each remaining step would wait for its own time-out."""
    try:
        await scratch.pool.inventory(fresh=True)
    except HypervisorError:
        return False
    return True


def failed(checks: CheckVerbs, area: str, subject: str, error: Exception) -> Finding:
    """The finding for an error, with the best remedy that is known."""
    error = first_cause(error)
    seen, remedy, status = str(error), SEND_REPORT, Status.FAILURE
    if isinstance(error, Problem):
        remedy, status = error.remedy, Status.FAILURE if error.fatal else Status.WARNING
    elif isinstance(error, HypervisorError):
        remedy = checks.remedy(error) or SEND_REPORT
    elif isinstance(error, SchedulerError):
        remedy = "The cause is in this cluster, not in the pool. See `ringstead status`."
    elif not isinstance(error, Mismatch):
        log.error("a step of a pool check failed unforeseen", step=subject, exc_info=error)
        seen = f"{type(error).__name__} in {_origin(error)}: {error}"
    return Finding(area, subject, status, checks.without_secrets(seen), remedy)


def first_cause(error: Exception) -> Exception:
    """An error without the groups that nurseries have put around it."""
    return first_cause(error.exceptions[0]) if isinstance(error, ExceptionGroup) else error


def _origin(error: BaseException) -> str:
    """Return the module and line where an error was raised, without the paths of this machine."""
    frames = list(traceback.walk_tb(error.__traceback__))
    return f"{frames[-1][0].f_globals.get('__name__')}:{frames[-1][1]}" if frames else "an unknown place"
