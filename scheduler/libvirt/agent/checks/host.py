"""The host's own look at what its guests need."""

from __future__ import annotations

import os
import pwd
import shutil
import stat
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, fromstring

import trio

from scheduler.drivers.hypervisor import HypervisorError, NextHost
from scheduler.libvirt import network_needs
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.checks import system as system_checks
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.machine import has_virtualization
from scheduler.libvirt.agent.servers.changes import require_firmware
from scheduler.libvirt.agent.servers.ports import apply_plan, ask
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.calls.checks import (
    CheckFirewall,
    Confinement,
    Firewall,
    Inspect,
    Inspection,
    KeyDrive,
    NetworkInspection,
    TryPorts,
)
from scheduler.libvirt.calls.networks import ApplyPlan
from scheduler.libvirt.wire import split_address
from scheduler.records.types import Firmware

PROGRAMS: Final = ("qemu-img", "qemu-nbd")
CONNECT_S_MAX: Final = 3.0


def closed_folders(folder: Path, uid: int, gids: Collection[int]) -> list[str]:
    """The folders of a path whose modes keep that user out. One with an access control list is not judged. Blocks."""
    closed = []
    for each in (*reversed(folder.parents), folder):
        found = each.stat()
        bit = stat.S_IXUSR if found.st_uid == uid else stat.S_IXGRP if found.st_gid in gids else stat.S_IXOTH
        if uid != 0 and not found.st_mode & bit and "system.posix_acl_access" not in os.listxattr(each):
            closed.append(str(each))
    return closed


def _inspect_machine(host: Host, user: tuple[int, int] | None, firmware: tuple[str, ...]) -> Inspection:
    closed: list[str] = []
    if user is not None:
        gids = [user[1]]
        with suppress(KeyError):
            gids = os.getgrouplist(pwd.getpwuid(user[0]).pw_name, user[1])
        closed = closed_folders(host.settings.folder.resolve(), user[0], gids)
    interfaces = {line.partition(":")[0].strip() for line in Path("/proc/net/dev").read_text().splitlines()}
    return Inspection(
        has_virtualization(Path("/proc/cpuinfo").read_text()),
        None if user is None else user[0],
        tuple(closed),
        tuple(bridge for bridge in host.settings.bridges if bridge not in interfaces),
        tuple(program for program in PROGRAMS if shutil.which(program) is None),
        firmware,
    )


async def _inspect_network(host: Host, channel: Channel) -> NetworkInspection | None:
    if host.settings.network_socket is None or (await host.machine()).is_xen:
        return None
    found = await trio.to_thread.run_sync(
        lambda: NetworkInspection(
            tuple(network_needs.missing_packages()),
            tuple(network_needs.missing_modules()),
            neighbour_table_size=network_needs.neighbour_table_size(),
        )
    )
    try:
        status = await apply_plan(host, ApplyPlan(), channel)
    except HypervisorError as error:
        return replace(found, silence=str(error))
    problems = tuple(f"{key}: {text}" if key else text for key, text in status.problems.items())
    return replace(found, problems=problems, underlay_mtu=status.underlay_mtu)


async def _inspect_firewall(host: Host) -> Firewall | None:
    try:
        return await ask(host, CheckFirewall(host.settings.bridges))
    except HypervisorError as error:
        return Firewall(problem=str(error)) if host.settings.bridges and network_needs.filtered_ip_versions() else None


async def _inspect_confinement(host: Host, capabilities: Element) -> Confinement:
    models = (each.text for each in capabilities.iterfind("host/secmodel/model"))
    if not (model := next((each for each in models if each in ("apparmor", "selinux")), "")):
        return Confinement("")
    settings = host.settings
    sockets = [f"{settings.migration_folder}/**"]
    if settings.ring_address:
        sockets.append(f"{settings.folder}/ring-nbd.sock")
    missing = await trio.to_thread.run_sync(system_checks.missing_rules, sockets) if model == "apparmor" else ()
    unconfined_count = 0
    for vm in list(host.vms):
        with suppress(HypervisorError):  # it has just stopped
            if (domain := await host.domain(vm)) is not None:
                description = fromstring(await host.libvirt.call(domain.XMLDesc))
                unconfined_count += description.find(f"seclabel[@model='{model}']/label") is None
    return Confinement(model, missing, unconfined_count)


async def _inspect_key_drives(host: Host) -> tuple[KeyDrive, ...]:
    """Compare the key files with the host's folder and its own directories, any of which may hold copies of the ring."""
    if host.settings.find_key_drives is None:
        return ()
    own = [each.real_path for each in host.storages.values() if isinstance(each, Directory) and not each.shared]
    return await trio.to_thread.run_sync(host.settings.find_key_drives, [host.settings.folder, *own])


async def inspect(host: Host, call: Inspect, channel: Channel) -> Inspection:
    firmware = []
    for each in (Firmware.BIOS, Firmware.UEFI, Firmware.SECURE_BOOT):
        with suppress(NextHost):
            await require_firmware(host, each)
            firmware.append(each.value)
    user = (await host.machine()).qemu_ids
    if user is None and os.geteuid() != 0:  # in a user's session
        user = os.geteuid(), os.getegid()
    found = await trio.to_thread.run_sync(_inspect_machine, host, user, tuple(firmware))
    capabilities = fromstring(await host.libvirt.call(host.libvirt.connection.getCapabilities))
    shared = {
        each.name: each.real_path for each in host.storages.values() if isinstance(each, Directory) and each.shared
    }
    return replace(
        found,
        network=await _inspect_network(host, channel),
        libvirt_uuid=capabilities.findtext("host/uuid", ""),
        confinement=None if (await host.machine()).is_xen else await _inspect_confinement(host, capabilities),
        on_nfs3=system_checks.on_nfs3(shared, os.fsdecode(await trio.Path("/proc/self/mounts").read_bytes())),
        firewall=await _inspect_firewall(host),
        key_drives=await _inspect_key_drives(host),
    )


async def try_ports(host: Host, call: TryPorts, channel: Channel) -> tuple[str, ...]:
    closed = set(call.addresses)

    async def connect(address: str) -> None:
        with suppress(OSError), trio.move_on_after(CONNECT_S_MAX):
            async with await trio.open_tcp_stream(*split_address(address)):
                closed.discard(address)

    async with trio.open_nursery() as nursery:
        for address in call.addresses:
            nursery.start_soon(connect, address)
    return tuple(sorted(closed))


HANDLERS: Final[Handlers] = {Inspect: inspect, TryPorts: try_ports}
