"""Servers on real libvirt hosts whose guest is one idle sector."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from scheduler.drivers.hypervisor import DiskSpec, NicSpec, PowerAction, ServerSpec, VmFacts
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.view import network_uuid
from tests.scheduler.xen.simulated import Image
from tests.support.guest import IDLE_READY, idle_disk
from tests.support.hosts import BRIDGE, TestHost
from tests.support.waiting import TIMEOUT_S

MIB = 1 << 20


async def until(good: Callable[[], Awaitable[object]]) -> None:
    """Wait for what other processes bring about."""
    with trio.fail_after(TIMEOUT_S):
        while not await good():
            await trio.sleep(0.05)


async def place_of(pool: LibvirtPool, host: TestHost) -> tuple[str, str]:
    """The uuids of a host and of its local storage."""
    inventory = await pool.inventory(fresh=True)
    (uuid,) = (each.uuid for each in inventory.hosts if each.name == host.name)
    return uuid, next(sr.uuid for sr in inventory.srs if not sr.shared and uuid in sr.hosts)


def idle_spec(server_id: str, sr: str, **changes: Any) -> ServerSpec:
    """Its root disk is `ID-root`, an overlay on the cached image `idle`."""
    root = DiskSpec(f"{server_id}-root", f"{server_id} root", 4 * MIB, sr, Image(idle_disk()), image_id="idle")
    given = {"name": server_id, "build": 1, "memory_bytes": 32 * MIB, "vcpu_count": 1, "root": root}
    return ServerSpec(server_id, **{**given, "nics": (NicSpec(network_uuid(BRIDGE), "02:00:00:00:00:01"),), **changes})


def boots_of(host: TestHost, server_id: str) -> int:
    """How often the guest has booted on that host."""
    log = host.folder / "vms" / server_id / "console.log"
    return log.read_bytes().count(IDLE_READY) if log.exists() else 0


async def booted(host: TestHost, server_id: str, count: int = 1) -> None:
    """Wait until the guest has booted so often."""
    await until(lambda: trio.to_thread.run_sync(lambda: boots_of(host, server_id) >= count))


async def start_idle(pool: LibvirtPool, host: TestHost, server_id: str, sr: str = "", **changes: Any) -> VmFacts:
    """Build and boot a server, on the host's local storage by default."""
    uuid, local = await place_of(pool, host)
    await pool.create_server(idle_spec(server_id, sr or local, **changes), uuid)
    vm = await pool.power(server_id, PowerAction.START, uuid)
    await booted(host, server_id)
    return vm


def domains_of(host: TestHost) -> list[str]:
    """The names of all domains that its libvirt has."""
    return host.virsh("list", "--all", "--name").split()


def write_through_qemu(host: TestHost, server_id: str, position: int, offset: int, length: int, value: int) -> None:
    """Fill a part of a running server's disk durably, as its guest would. Zeros are discarded."""
    fill = f"-P {value}" if value else "-z -u"
    host.qemu_io(f"ringstead-{server_id}", position, f"write -q {fill} {offset} {length}", "flush")
