"""The test restore of a server: it is booted without a network, watched, and removed.

Problem: not every guest shows from outside that it is up. Failing all silent guests would raise false alarms every week.

Idea: a backup notes whether its server gave a sign of life. Only then must the restored server give one. For other guests
the result says that nothing is known.

Invariant: the server's id is temporary and its claim is taken first, so `leftovers` removes whatever a crash leaves.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import structlog
import trio

from ringstead_common.waiting import Backoff
from scheduler.backups import signs
from scheduler.backups.manifest import Manifest
from scheduler.drivers.boot_settings import firmware_of, hardware_of, kind_of, kind_of_pool, restore_boot_settings
from scheduler.drivers.capabilities import scratch_server_id, serial_verbs
from scheduler.drivers.hypervisor import (
    DiskSpec,
    Hardware,
    Hypervisor,
    HypervisorError,
    NextHost,
    NextSr,
    PowerAction,
    PowerState,
    Refused,
    ServerSpec,
)
from scheduler.drivers.networking import networking_of
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import NoValidHost
from scheduler.first_boot.drive import DRIVE_BYTES, config_drive
from scheduler.first_boot.guest import Guest
from scheduler.lifecycle.backups.description import saved_first_boot
from scheduler.lifecycle.backups.operations import scratch_id
from scheduler.lifecycle.backups.transfers import assert_restored, backup_image
from scheduler.placement.claim import Claim
from scheduler.placement.request import OFF_RING, Disk, Flavor, ServerRequest
from scheduler.pools.links import MIB
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.tasks.task_data.common import ScratchData
from scheduler.tasks.tools import Job

BOOT_S_MAX: Final = 600.0
"""The timeout for a guest that is expected to give a sign. Without a network, many wait two minutes for one."""
SILENT_BOOT_S: Final = 120.0
"""How long any other guest is watched."""
POLL_S_MAX: Final = 2.0
SIGN: Final = "sign_of_life"
"""In `Manifest.server`. Backups of earlier releases lack it."""

log = structlog.get_logger("scheduler.backups")


class NoPlace(Exception):
    """The cluster's: no host can run the server now. That says nothing about the backup."""


async def sign_of_life(hypervisor: Hypervisor, server_id: str) -> str:
    return signs.sign_of_life(*await _poll(hypervisor, server_id))


async def _poll(hypervisor: Hypervisor, server_id: str) -> tuple[str, bytes]:
    networking, serial, console = networking_of(hypervisor), serial_verbs(hypervisor), b""
    if serial is not None:
        with suppress(HypervisorError):
            console = await serial.log(server_id)
    guest = None if networking is None else networking.guests().get(server_id)
    return "" if guest is None else guest.tools, console


async def boot(job: Job, manifest: Manifest) -> str:
    """Restore, compare and boot the server, and remove it. Returns what was seen. Raises Refused if it does not boot."""
    await remove(job, must=True)
    try:
        result = await _boot(job, manifest)
    except (NoValidHost, NextHost, NextSr) as error:
        await remove(job, must=True)
        raise NoPlace(" ".join(str(error).split())[:300]) from error
    except Exception:
        await remove(job)
        raise
    await remove(job)
    return result


async def _boot(job: Job, manifest: Manifest) -> str:
    pools, settings = job.tools.pools, manifest.server["boot"]
    claim = await _book(job, manifest)
    assert claim.host is not None
    host, spec = claim.host.host_id, _spec(job, manifest, claim)
    hypervisor = pools.hypervisor(pools.pool_of_host(host))
    await hypervisor.create_server(spec, host, job.progress)
    for index in range(len(manifest.record.disks)):
        await assert_restored(job.tools, hypervisor, scratch_id(job.task, index), manifest, index)
    await restore_boot_settings(hypervisor, spec.server_id, settings)
    await hypervisor.power(spec.server_id, PowerAction.START, host)
    is_expected = bool(manifest.server.get(SIGN)) and kind_of_pool(hypervisor) == kind_of(settings)
    limit_s = BOOT_S_MAX if is_expected else SILENT_BOOT_S
    with trio.move_on_after(limit_s):
        return f"booted without a network, and {await _await_sign(hypervisor, spec.server_id)}"
    if is_expected:
        raise Refused(
            f"the restored server gave no sign of life in {limit_s:.0f} s, although at the backup {manifest.server[SIGN]};"
            " restore it as a new server and look at its console"
        )
    return (
        f"ran for {limit_s:.0f} s without a network; it is unknown whether it booted: neither a guest agent nor the "
        "console confirmed it"
    )


async def _book(job: Job, manifest: Manifest) -> Claim:
    """Claim room for the server, outside any quota; in the backup's kind of pool if there is one. NoValidHost."""
    fields, server_id = manifest.server["fields"], _server_id(job)
    hosts = frozenset(
        host.uuid
        for link in job.tools.pools.links.values()
        if link.inventory is not None and kind_of_pool(link.hypervisor) == kind_of(manifest.server["boot"])
        for host in link.inventory.hosts
        if not why_unfit(host, hardware_of(manifest.server["boot"]))
    )
    flavor = Flavor(fields["flavor"], memory_claim_mib(fields["memory_mib"], fields["vcpus"]), fields["vcpus"])
    sizes = enumerate(disk.size_bytes for disk in manifest.record.disks)
    disks = tuple(Disk(scratch_id(job.task, index), size_bytes, storage=OFF_RING) for index, size_bytes in sizes)
    request = ServerRequest(server_id, "", flavor, disks=disks, host_ids=hosts)
    key = f"{job.claim_key}.{job.tools.new_id()}"
    await job.tools.database.block(lambda: job.tools.chooser.book(request, key, guard=job.fenced))
    held, _ = await job.holds(server_id)
    if held is None:
        raise NextHost("its claim was released by somebody else")
    return held


def _spec(job: Job, manifest: Manifest, claim: Claim) -> ServerSpec:
    """Return the specification of the test server.

    The server gets a config drive, or cloud-init would search the network. User data has run, and is left out.
    """
    record, fields, srs = manifest.record, manifest.server["fields"], {each.disk_id: each.sr_id for each in claim.disks}
    name = f"test of {record.name}"
    specs = []
    for index, disk in enumerate(record.disks):
        key, content = scratch_id(job.task, index), backup_image(job.tools, manifest, index)
        specs.append(DiskSpec(key, name, disk.size_bytes, srs[key], content, stands_for=disk.disk_id))
    root, *disks = specs
    if saved := saved_first_boot(manifest, claim.owner):
        image = config_drive(Guest(saved.instance_id, saved.hostname, saved.public_keys))
        drive = DiskSpec(scratch_id(job.task, len(record.disks)), name, DRIVE_BYTES, root.sr, image)
        disks.insert(manifest.server.get("disks_before_drive", 0), drive)
    hardware = Hardware(firmware_of(manifest.server["boot"]))
    memory_bytes = fields["memory_mib"] * MIB
    return ServerSpec(
        claim.owner, name, job.build, memory_bytes, fields["vcpus"], root, "", tuple(disks), hardware=hardware
    )


async def _await_sign(hypervisor: Hypervisor, server_id: str) -> str:
    """Wait for a sign that the restored server has booted, and return it. Raises Refused if it has failed to."""
    backoff = Backoff(0.1, POLL_S_MAX)
    while True:
        vm = await hypervisor.find_server(server_id)
        tools, console = await _poll(hypervisor, server_id)
        is_off = vm is None or vm.power is PowerState.HALTED
        if failure := signs.sign_of_failure(console) or ("it switched itself off" if is_off else ""):
            raise Refused(f"the restored server did not boot: {failure}")
        if sign := signs.sign_of_life(tools, console):
            return sign
        await trio.sleep(backoff.next_s())


def _server_id(job: Job) -> str:
    return scratch_server_id(job.data(ScratchData).scratch)


async def remove(job: Job, *, must: bool = False) -> None:
    """Remove the task's server, disks and claim. A pool's error is raised with `must`; else `leftovers` retries."""
    server_id, pools = _server_id(job), job.tools.pools
    await job.tools.database.transact(job.fenced)
    held, _ = await job.holds(server_id)
    host = held.host.host_id if held is not None and held.host is not None else ""
    for link in list(pools.links.values()):
        seen = link.inventory
        if seen and (any(vm.server_id == server_id for vm in seen.vms) or any(h.uuid == host for h in seen.hosts)):
            try:
                await link.hypervisor.destroy_server(server_id)
            except HypervisorError as error:
                if must:
                    raise
                log.warning("the server of a test restore was not removed yet", server=server_id, reason=str(error))
    if held is not None:
        await job.tools.database.block(lambda: job.tools.claims.release([server_id], guard=job.fenced))
