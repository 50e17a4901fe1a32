"""Messages that move VMs: within a pool by memory alone, and with their disks within a pool or to another one.

`host.migrate_receive` gives the sender a map that says where to; `VM.migrate_send` brings the VM there. Whatever the
sender makes on the other side (the VM's record, disks) is removed again when it fails or is cancelled, and only the last
step, which takes no time, makes the VM the other side's.

What may move where is in `migration`. Served are destinations in pools of this process, found by the session in the map.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

from scheduler.xensim.calls.session import open_session
from scheduler.xensim.calls.vm_make import copy_vbd, copy_vif, new_vm, remove_vm
from scheduler.xensim.model import firmware, guest, memory, storage
from scheduler.xensim.model.allowed import refusal
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.jobs import Steps
from scheduler.xensim.model.messages import message
from scheduler.xensim.model.migration import MigrationPlan, make_plan
from scheduler.xensim.model.pool import Call, Pool
from scheduler.xensim.model.schema import words
from scheduler.xensim.model.undo import Undo

STORAGE_MIGRATIONS_MAX: Final = 3
"""Storage migrations that a pool sends at once."""


@message("VM.pool_migrate(vm: VM ref, host: host ref, options: (string -> string) map) -> void")
def pool_migrate(call: Call, vm: Row, host: Row, options: Mapping[str, str]) -> Steps:
    """Move a running VM to another host of its pool that reaches its disks."""
    pool = call.pool
    with call.doing(vm, "pool_migrate", forced=options.get("force") == "true"):
        memory.assert_can_boot_here(pool, vm, host, memory=False)
        source = guest.host_of(pool, vm)
        pool.reach(source)
        pool.reach(host)
        with call.marking(host, "vm_migrate"), memory.reserving(pool, vm, host):
            yield from call.spend(pool.latencies.memory_s(vm["memory_dynamic_max"]), source, host, to=0.95)
            guest.move(pool, vm, host)
        pool.announce("VM_MIGRATED", "VM", vm)


@message(
    "host.migrate_receive(host: host ref, network: network ref, options: (string -> string) map) -> (string -> string) map"
)
def migrate_receive(call: Call, host: Row, network: Row, options: Mapping[str, str]) -> dict[str, str]:
    """Return where another host, of this pool or another, can send a VM to this one."""
    pool = call.pool
    pool.reach(host)
    if not host["enabled"]:
        raise Failure("HOST_DISABLED", host.ref)
    pifs = [pif for pif in pool.database.all("PIF", network["PIFs"]) if pif["host"] == host.ref]
    if not pifs:
        raise Failure("HOST_CANNOT_ATTACH_NETWORK", host.ref, network.ref)
    if not pifs[0]["IP"]:
        raise Failure("INTERFACE_HAS_NO_IP", pifs[0].ref)
    session = open_session(pool, host, originator="migrate_receive")
    return {
        "host": host.ref,
        "session_id": session.ref,
        "master": f"{pool.url(pool.master)}/",
        "SM": f"{pool.url(host)}/services/SM?session_id={session.ref}",
        "xenops": f"{pool.url(host)}/services/xenops?session_id={session.ref}",
    }


_SIGNATURE: Final = (
    "vm: VM ref, dest: (string -> string) map, live: bool, vdi_map: (VDI ref -> SR ref) map, "
    "vif_map: (VIF ref -> network ref) map, options: (string -> string) map, vgpu_map: (VGPU ref -> GPU_group ref) map = {}"
)


@message(f"VM.assert_can_migrate({_SIGNATURE}) -> void")
def assert_can_migrate(
    call: Call,
    vm: Row,
    dest: Mapping[str, str],
    live: bool,
    vdi_map: Mapping[str, str],
    vif_map: Mapping[str, str],
    options: Mapping[str, str],
    vgpu_map: Mapping[str, str],
) -> None:
    """Whether `VM.migrate_send` with the same arguments would begin."""
    refused = refusal(call.pool, vm, "migrate_send")
    if refused is not None:
        raise refused
    plan = make_plan(call.pool, call.site, vm, dest, vdi_map, vif_map, options)
    if vm["power_state"] == "Running":
        memory.assert_fits(plan.target, vm, plan.host)


@message(f"VM.migrate_send({_SIGNATURE}, vdi_format_map: (VDI ref -> string) map = {{}}) -> VM ref")
def migrate_send(
    call: Call,
    vm: Row,
    dest: Mapping[str, str],
    live: bool,
    vdi_map: Mapping[str, str],
    vif_map: Mapping[str, str],
    options: Mapping[str, str],
    vgpu_map: Mapping[str, str],
    vdi_format_map: Mapping[str, str],
) -> Any:
    """Move a VM with its disks; its reference on the other side."""
    pool = call.pool
    refused = refusal(pool, vm, "migrate_send")
    if refused is not None:
        raise refused
    if not live and vm["power_state"] == "Running":
        raise Failure("VM_BAD_POWER_STATE", vm.ref, "halted", "running")
    plan = make_plan(call.pool, call.site, vm, dest, vdi_map, vif_map, options)
    with contextlib.ExitStack() as held, Undo() as undo:
        held.enter_context(call.doing(vm, "migrate_send"))
        if plan.moves:
            held.enter_context(one_of_few(pool))
        for vdi, _sr in plan.moves.values():
            held.enter_context(call.doing(vdi, "mirror"))
        twin = _twin(call, vm, plan, undo) if plan.crosses(pool) else vm
        runs = vm["power_state"] == "Running"
        if runs:
            memory.assert_can_boot_here(plan.target, twin, plan.host, memory=False) if twin is not vm else None
            held.enter_context(memory.reserving(plan.target, twin, plan.host))
        copies = yield from _mirror(call, vm, plan, undo, held)
        if runs:
            source = guest.host_of(pool, vm)
            yield from call.spend(pool.latencies.memory_s(vm["memory_dynamic_max"]), source, plan.host, to=0.99)
        if twin is vm:
            _commit_inside(call, vm, plan, copies, runs)
        else:
            _commit_across(call, twin, plan, copies, runs)
    plan.target.announce("VM_MIGRATED", "VM", twin)
    return plan.target.database.get("VM", twin.ref)


@contextlib.contextmanager
def one_of_few(pool: Pool) -> Iterator[None]:
    """Be one of the storage migrations that a pool sends. Raises Failure TOO_MANY_STORAGE_MIGRATES."""
    if pool.storage_migrations >= STORAGE_MIGRATIONS_MAX:
        raise Failure("TOO_MANY_STORAGE_MIGRATES", str(STORAGE_MIGRATIONS_MAX))
    pool.storage_migrations += 1
    try:
        yield
    finally:
        pool.storage_migrations -= 1


_OWN_TO_A_POOL = words(
    "allowed_operations current_operations VBDs VIFs VTPMs consoles resident_on scheduled_to_be_resident_on "
    "domid metrics guest_metrics suspend_VDI suspend_SR snapshots affinity power_state groups children "
    "parent snapshot_of appliance"
)
_KEPT_OF_A_DISK = words(
    "name_label name_description type sharable read_only xenstore_data tags is_a_snapshot snapshot_time managed"
)
_SYNCED_OF_A_DISK = words("config-drive")
"""The keys of a disk's `other_config` that go along (`xapi_globs.ml`, `vdi_other_config_sync_keys`); all others are lost."""


def _twin(call: Call, vm: Row, plan: MigrationPlan, undo: Undo) -> Row:
    """The VM's record in the other pool, halted until the VM has arrived."""
    values = {name: value for name, value in vm.values.items() if name not in _OWN_TO_A_POOL}
    if plan.keep_original:
        values["uuid"] = plan.target.new_uuid()
    twin = new_vm(plan.target, values)
    undo.add(lambda: remove_vm(plan.target, twin))
    operation = {call.operation: "migrate_send"}
    plan.target.database.set(twin, current_operations=operation)
    return twin


def _mirror(call: Call, vm: Row, plan: MigrationPlan, undo: Undo, held: contextlib.ExitStack) -> Any:
    """Copy the disks; by VDI reference, the copy, which nobody else can use as long as `held` is."""
    pool = call.pool
    source = call.database.find("host", vm["resident_on"])
    copies: dict[str, Row] = {}
    total = sum(int(vdi["physical_utilisation"]) for vdi, _sr in plan.moves.values()) or 1
    done = 0
    for vdi, sr in plan.moves.values():
        used = pool.disks.used_bytes(storage.key_of(vdi))
        values = {name: vdi[name] for name in _KEPT_OF_A_DISK}
        values["other_config"] = {key: value for key, value in vdi["other_config"].items() if key in _SYNCED_OF_A_DISK}
        made = storage.make_vdi(plan.target, sr, int(vdi["virtual_size"]), used_bytes=used, **values)
        undo.add(lambda made=made: storage.drop_vdi(plan.target, made))  # type: ignore[misc]
        held.enter_context(call.marking(made, "mirror", plan.target.database))
        copies[vdi.ref] = made
        done += int(vdi["physical_utilisation"])
        workers = (source or storage.worker_of(pool, pool.database.get("SR", vdi["SR"])), plan.host)
        seconds = pool.latencies.mirror_overhead_s + pool.latencies.copy_s(int(vdi["physical_utilisation"]))
        yield from call.spend(seconds, *workers, to=0.8 * done / total)
        yield from storage.copy_bytes(pool, vdi, plan.target, made)
    return copies


def _commit_inside(call: Call, vm: Row, plan: MigrationPlan, copies: Mapping[str, Row], runs: bool) -> None:
    database = call.database
    for vdi, _sr in plan.moves.values():
        copy = copies[vdi.ref]
        for vbd in database.all("VBD", vdi["VBDs"]):
            database.set(vbd, VDI=copy.ref)
        for older in database.all("VDI", vdi["snapshots"]):
            database.set(copies.get(older.ref, older), snapshot_of=copy.ref)
    for member in plan.members:
        if member["suspend_VDI"] in copies:
            database.set(member, suspend_VDI=copies[member["suspend_VDI"]].ref)
    for vdi, _sr in plan.moves.values():
        if vdi["snapshot_of"] not in copies and database.find("VDI", vdi["snapshot_of"]) is not None:
            database.set(copies[vdi.ref], snapshot_of=vdi["snapshot_of"])
        storage.drop_vdi(call.pool, vdi)
    if runs:
        guest.move(call.pool, vm, plan.host)


def _commit_across(call: Call, twin: Row, plan: MigrationPlan, copies: Mapping[str, Row], runs: bool) -> None:
    """Give the VM's record over there its devices, and it its snapshots; then forget all of it here."""
    pool, target = call.pool, plan.target
    vm, *snapshots = plan.members
    for vdi, _sr in plan.moves.values():
        if vdi["snapshot_of"] in copies:
            target.database.set(copies[vdi.ref], snapshot_of=copies[vdi["snapshot_of"]].ref)
    _settle(call, vm, twin, plan, copies)
    target.database.set(twin, current_operations={})
    for snapshot in snapshots:
        values = {name: value for name, value in snapshot.values.items() if name not in _OWN_TO_A_POOL}
        _settle(call, snapshot, new_vm(target, {**values, "snapshot_of": twin.ref}), plan, copies)
    if runs:
        guest.build(target, twin, plan.host, paused=False)
    if plan.keep_original:
        return
    if runs:
        guest.halt(pool, vm)
    for member in plan.members:
        pool.database.set(member, suspend_VDI=pool.database.null)
    for vdi, _sr in plan.moves.values():
        storage.drop_vdi(pool, vdi)
    for member in plan.members:
        remove_vm(pool, member)


def _settle(call: Call, member: Row, twin: Row, plan: MigrationPlan, copies: Mapping[str, Row]) -> None:
    """The devices and the memory of a VM or snapshot, in the other pool."""
    pool, target = call.pool, plan.target
    for vbd in pool.database.all("VBD", member["VBDs"]):
        copy = copies.get(vbd["VDI"])
        copied = copy_vbd(target, vbd, twin, copy.ref if copy is not None else target.database.null)
        if copy is None:
            target.database.set(copied, empty=True)
    for vif in pool.database.all("VIF", member["VIFs"]):
        copy_vif(target, vif, twin, keep_mac=True, network_ref=plan.networks[vif.ref])
    firmware.copy_tpms(pool, member, target, twin)
    image = copies.get(member["suspend_VDI"])
    if image is not None:
        target.database.set(twin, suspend_VDI=image.ref, power_state="Suspended")
