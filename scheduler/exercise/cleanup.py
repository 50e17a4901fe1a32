"""Removes what exercises have made in a pool: this one, and earlier ones that could not.

Evidence that an object is a check's: the scratch connection reports it as its own, or a run has recorded its uuid before it
took the marks off. Names prove nothing.

Evidence that no other run uses it: the caller holds the pool's only lease for checks, and `confirm` checks that *after*
the pool was read. A caller that stalls then still removes only what existed while the lease was its own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial

from scheduler.drivers.capabilities import mark_verbs
from scheduler.drivers.checks import Disowned
from scheduler.drivers.hypervisor import Adoption, Hypervisor, HypervisorError, PoolInventory, Unreachable
from scheduler.drivers.networking import networking_of
from scheduler.exercise.scratch import PREFIX, SERVERS, scratch_id


@dataclass(frozen=True, slots=True)
class Removal:
    """How many objects were removed, which are left, and the first error."""

    removed_count: int
    left: tuple[str, ...]
    error: Exception | None


async def remove_scratch(
    pool: Hypervisor, runs: Collection[str], disowned: Collection[Disowned], confirm: Callable[[], Awaitable[None]]
) -> Removal:
    """Remove as much as the pool allows. `runs` may have VMs that no inventory shows yet. Raises HypervisorError if the
    pool cannot be read, and what `confirm` raises."""
    errors: list[HypervisorError] = []

    async def attempt(act: Callable[[], Awaitable[object]]) -> None:
        try:
            await act()
        except Unreachable:
            raise
        except HypervisorError as error:
            errors.append(error)

    async def read_inventory() -> PoolInventory:
        inventory = await pool.inventory(fresh=True)
        await confirm()
        return inventory

    before = await read_inventory()
    for each in disowned:
        if any(disk.uuid == each.disk and not disk.disk_id for disk in before.disks):
            await attempt(partial(pool.adopt_disk, each.disk, each.disk_id))
        if any(vm.uuid == each.vm and not vm.server_id for vm in before.vms):
            await attempt(partial(pool.adopt_server, Adoption(each.vm, each.server_id)))
    servers = {vm.server_id for vm in before.vms} | {scratch_id(run, what) for run in runs for what in SERVERS}
    for server_id in sorted(servers - {""}):
        await attempt(partial(pool.destroy_server, server_id))
    # Snapshots first: only its volume proves whose a half-made snapshot is.
    for disk in sorted((await read_inventory()).disks, key=lambda each: not each.snapshot_of):
        if disk.disk_id or disk.server_id or disk.snapshot_of:
            await attempt(partial(pool.remove_disk, disk.uuid))
    if (networking := networking_of(pool)) is not None:
        for network_id in {each.network_id for each in before.networks if each.network_id.startswith(PREFIX)}:
            # The driver leaves other clusters' networks alone.
            await attempt(partial(networking.delete_vlan, network_id))
    if (marks := mark_verbs(pool)) is not None and before.task_marks:
        await marks.read()
        await attempt(partial(marks.write, f"{PREFIX}end", [*before.task_marks, f"{PREFIX}end"]))
    after = await pool.inventory(fresh=True)
    gone = _uuids(before) - _uuids(after)
    unmarked = {uuid for each in disowned for uuid in (each.vm, each.disk)}
    removed_count = len(gone & _scratch(before, runs, unmarked, any_network=True).keys())
    return Removal(removed_count, tuple(_scratch(after, runs, unmarked).values()), next(iter(errors), None))


def _uuids(inventory: PoolInventory) -> set[str]:
    return {each.uuid for kind in (inventory.vms, inventory.disks, inventory.networks) for each in kind}


def _scratch(
    inventory: PoolInventory, runs: Collection[str], unmarked: Collection[str], *, any_network: bool = False
) -> dict[str, str]:
    """Describe the scratch objects, by uuid. Copies with their marks are named too, though they are never removed."""
    found = {vm.uuid: "VM" for vm in inventory.vms if vm.server_id or vm.uuid in unmarked}
    for disk in inventory.disks:
        is_marked = disk.disk_id or disk.server_id or disk.snapshot_of or (disk.copy_of and not disk.internal)
        if is_marked or disk.uuid in unmarked:
            found[disk.uuid] = "disk"
    prefixes = (PREFIX,) if any_network else tuple(scratch_id(run, "") for run in runs)
    found |= {each.uuid: "network" for each in inventory.networks if each.network_id.startswith(prefixes)}
    return {uuid: f"{noun} {uuid}" for uuid, noun in found.items()}
