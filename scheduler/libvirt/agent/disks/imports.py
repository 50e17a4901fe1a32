"""Filling a new server's disks from an export, as the file streams by.

Problem: a Proxmox backup mixes the clusters of all disks, so they must be open together, on any kind of storage. The file
can break off, and its sender can come again, even twice at once.

Idea: each disk gets a `qemu-nbd`, and `scheduler.server_import.worker` joins them to the caller, who sends the file as is.
A later call either resumes an earlier one (`scheduler.libvirt.agent.import_feeds`), or ends it, zeroes the disks and begins
again.

Invariants, under the server's lock:
- Only a VM that is BLANK or PARTIAL is written to. It has never run.
- It is PARTIAL before the first write, and DONE only when one whole file is durable.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import asdict, replace
from typing import Final

import trio

from scheduler.drivers.hypervisor import Refused, TryAgain, WrongState
from scheduler.drivers.imports import ImportState
from scheduler.drivers.nbd import ALLOCATION, READS_AS_ZEROS, NbdClient
from scheduler.libvirt import nvram
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.import_feeds import Feed
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage, Storage, opened
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.calls.imports import Arrived, ImportDisks, PauseImport
from scheduler.libvirt.model import Disk, Vm
from scheduler.libvirt.wire import PIECE_BYTES, first_error
from scheduler.records.disk_ids import is_companion
from scheduler.server_import import worker
from scheduler.server_import.machine import TPM_STATE, UEFI_VARIABLES

_ZEROED_BYTES: Final = 64 << 20
_BYTES_PER_CPU_S_MIN: Final = 10 << 20
"""A tenth of the usual speed. It ties the work that a file can cause to its project's quota."""
_MALLOC: Final = {"MALLOC_MMAP_THRESHOLD_": str(16 << 20), "MALLOC_TRIM_THRESHOLD_": str(64 << 20)}
"""Otherwise glibc returns each buffer to the kernel, and the next one faults all its pages in."""


async def import_disks(host: Host, call: ImportDisks, channel: Channel) -> str:
    source = channel.unframed()
    state = host.vms.get(call.server_id).import_state
    if call.after is not None:
        return "" if state.is_done else await host.imports.resume(call, source)
    if state is ImportState.PARTIAL:
        host.interrupt(call.server_id)
    async with host.locked_vm(call.server_id) as vm:
        if vm.import_state is ImportState.NONE:
            raise WrongState(f"server {vm.name} was not built for an import; delete it, and import the file again")
        if vm.import_state.is_done:
            return ""
        if vm.import_state is ImportState.DAMAGED:
            return "an earlier attempt found the file damaged; copy or export it again"
        with host.imports.feeding(call, source) as feed:
            with host.giving_way(vm.server_id):
                with trio.CancelScope(shield=True):
                    await host.vms.save(replace(vm, import_state=ImportState.PARTIAL))
                async with host.imports.turns.turn(call.project):
                    result = await _fill(host, vm, call, feed)
            state = ImportState.DAMAGED if result.damage else await _keep_firmware_state(host, vm, result)
            await host.vms.save(replace(vm, import_state=state))
            feed.damage = result.damage
        return result.damage


async def pause_import(host: Host, call: PauseImport, channel: Channel) -> Arrived:
    return await host.imports.pause(call)


async def _fill(host: Host, vm: Vm, call: ImportDisks, feed: Feed) -> worker.Result:
    async with AsyncExitStack() as stack:
        targets: dict[int, NbdClient] = {}
        for slot in (each for each in vm.slots if not is_companion(each.disk_id)):
            host.require_holder(disk := await host.disk(slot.sr, slot.disk_id))
            if disk.server_id != vm.server_id:
                raise WrongState(f"disk {disk.name} is not the own disk of server {vm.name}")
            if vm.import_state is ImportState.PARTIAL:
                await _zero(host, disk)
            descriptor, targets[descriptor] = await stack.enter_async_context(_writable(host, disk))
        async with _socket_of(feed) as plain:
            cpu_s_max = 60 + sum(each.size_bytes for each in targets.values()) // _BYTES_PER_CPU_S_MIN
            job = worker.Job(plain, call.size_bytes, call.fingerprint, list(targets), nvram.IMPORT_BYTES_MAX, cpu_s_max)
            result = await _run(job)
        if result.failure:
            raise TryAgain(f"host {host.name}: {result.failure}")
        for target in () if result.damage else targets.values():
            await target.flush()
        return result


@asynccontextmanager
async def _writable(host: Host, disk: Disk, *contexts: str) -> AsyncIterator[tuple[int, NbdClient]]:
    """Open the disk for writing over NBD, and yield the socket's descriptor and the client.

    It sends no disconnect request, which could land inside a write that the worker had begun.
    """
    async with _image(host.storage(disk.sr), disk) as image, qemu.served(image, writable=True) as stream:
        client = NbdClient(stream, f"disk {disk.name}")
        await client.handshake("", None, contexts)
        yield stream.socket.fileno(), client


@asynccontextmanager
async def _image(storage: Storage, disk: Disk) -> AsyncIterator[QemuImage]:
    """Open a disk as its guest would, and yield it as a QEMU image.

    Direct I/O halves QEMU's work, and leaves nothing for the final sync.
    """
    if isinstance(storage, RingStorage):
        yield await storage.image(disk, disk.server_id)
        return
    is_direct = isinstance(storage, Directory) and (await storage.element(disk)).findall("driver[@cache='none']")
    async with opened(storage, disk) as image:
        yield replace(image, options=f"{image.options},file.cache.direct=on") if is_direct else image


async def _zero(host: Host, disk: Disk) -> None:
    async with _writable(host, disk, ALLOCATION) as (_, client):
        for index in await client.blocks_with(ALLOCATION, READS_AS_ZEROS, _ZEROED_BYTES, is_set=False):
            await client.zero(index * _ZEROED_BYTES, min(_ZEROED_BYTES, client.size_bytes - index * _ZEROED_BYTES))
        await client.flush()


@asynccontextmanager
async def _socket_of(feed: Feed) -> AsyncIterator[int]:
    """The descriptor of a socket from which the file's bytes can be read."""
    ours, theirs = trio.socket.socketpair()
    with ours, theirs, first_error():
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * PIECE_BYTES)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(feed.run, ours)
            yield theirs.fileno()
            nursery.cancel_scope.cancel()


async def _run(job: worker.Job) -> worker.Result:
    command = [sys.executable, "-P", "-m", worker.__name__, json.dumps(asdict(job))]
    ours, lifeline = socket.socketpair()
    with ours, lifeline:
        done = await trio.run_process(
            command,
            stdin=lifeline.fileno(),
            capture_stdout=True,
            check=False,
            pass_fds=(job.source, *job.disks),
            env={**os.environ, **_MALLOC},
        )
    for descriptor in job.disks:
        os.set_blocking(descriptor, False)
    if done.returncode:
        return worker.Result(failure=f"the import's process ended with status {done.returncode}; see the agent's log")
    return worker.Result(**json.loads(done.stdout))


async def _keep_firmware_state(host: Host, vm: Vm, result: worker.Result) -> ImportState:
    """A part that is unusable stays fresh: the disks are worth having without it."""
    readers, kept = {UEFI_VARIABLES: nvram.imported_variables, TPM_STATE: nvram.imported_tpm}, {}
    for key, data in result.firmware_state.items():
        with suppress(Refused):
            kept[key] = readers[key](bytes.fromhex(data).ljust(nvram.IMPORT_BYTES_MAX, b"\0"))
    if kept:
        state = nvram.Nvram(kept.get(UEFI_VARIABLES, b""), kept.get(TPM_STATE, b""))
        await trio.to_thread.run_sync(host.vms.files(vm.server_id).write_nvram, state.pack())
    return ImportState.DONE if len(kept) == len(result.firmware_state) else ImportState.DISKS_ONLY


HANDLERS: Final[Handlers] = {ImportDisks: import_disks, PauseImport: pause_import}
