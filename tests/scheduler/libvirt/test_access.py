"""An agent and a QEMU that are both unprivileged share a server's files, and nobody else reads them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from ringstead.node.compute import HostCheck
from ringstead.one_machine.hosts.mounts import QEMU_ID
from scheduler.drivers.hypervisor import DiskSpec, Hardware, Migration, PowerAction, PowerState, Refused
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.wire import UNIX
from scheduler.records.types import Firmware
from tests.scheduler.libvirt.idle import MIB, booted, idle_spec, place_of, start_idle
from tests.support.exports import exported
from tests.support.guest import IDLE_READY
from tests.support.hosts import TestHost, TestHosts, needs_hosts
from tests.support.service_user import STRANGER, add_service_user, as_service_user

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    """The agents' users have different ids, as system users on two machines do."""
    with TestHosts(2, agents=False) as made:
        for uid, host in enumerate(made.hosts, 64901):
            add_service_user(host, uid)
            HostCheck("emulation", "", host.folder, (), uid, QEMU_ID).make_folder()
            state = made.folder / f"state-{uid}"
            state.mkdir(0o755)
            for path in (state, shutil.copy(made.key_file, state)):
                os.chown(path, uid, uid)
            host.config = replace(host.config, cluster_key_file=state / made.key_file.name, socket_dir=state)
            host.start_agent(as_service_user(uid))
            os.chmod(host.config.address.removeprefix(UNIX), 0o666)  # the other agent's stand-in for a TCP port
        made.members = [
            replace(each, address=host.config.address) for each, host in zip(made.members, made.hosts, strict=True)
        ]
        yield made


def qemu_users(host: TestHost) -> list[str]:
    """The user ids of its QEMU processes."""
    return host.run("ps", "-o", "uid=", "-C", "qemu-system-x86_64").stdout.split()


def assert_private(host: TestHost, *folders: Path) -> None:
    """A stranger can open none of the files there, and QEMU's user can replace no record of a VM."""
    files = [path for folder in folders for path in folder.rglob("*")]
    script = 'for each; do if [ -r "$each" ] || [ -w "$each" ]; then echo "$each"; fi; done'
    assert files
    assert host.run(*STRANGER, "sh", "-c", script, "sh", *files).stdout == ""
    as_qemu = ("setpriv", f"--reuid={QEMU_ID}", f"--regid={QEMU_ID}", "--clear-groups")
    records = [host.folder, host.folder / "vms", *host.folder.glob("vms/*"), *host.folder.glob("vms/*/vm.json")]
    assert host.run(*as_qemu, "find", *records, "-maxdepth", "0", "-writable").stdout == ""


async def test_disks_memory_and_consoles_work_without_root(hosts: TestHosts) -> None:
    """Overlay and backing file, a hot-plugged shared volume, a snapshot, consoles, saved memory and a live migration."""
    one, two = hosts.hosts
    shared = StorageSpec("nfs", StorageKind.SHARED, path=str(hosts.shared))
    async with hosts.running_pool() as pool:
        with pytest.raises(Refused, match=f"chgrp {QEMU_ID} .* chmod 2770"):
            await pool.storages.add(shared)
        os.chown(hosts.shared, 0, QEMU_ID)
        hosts.shared.chmod(0o2770)
        sr = (await pool.storages.add(shared)).id
        await start_idle(pool, one, "s1")
        assert qemu_users(one) == [str(QEMU_ID)]
        await pool.create_disk(DiskSpec("v1", "v1", 4 * MIB, sr))
        await pool.attach_disk("s1", "v1")
        await pool.snapshot_disk("s1-root", "frozen", "frozen")
        assert IDLE_READY in await exported(pool, "frozen")
        await pool.delete_disk("frozen")
        assert IDLE_READY in await pool.serial_ports.log("s1")
        async with await pool.consoles.connect("s1") as screen:
            assert (await screen.receive_some()).startswith(b"RFB")
        await pool.power("s1", PowerAction.SUSPEND)
        assert_private(one, one.folder, hosts.shared)
        await pool.power("s1", PowerAction.RESUME)
        there, local = await place_of(pool, two)
        await pool.migrate("s1", Migration(there, {"s1-root": local}))
        assert qemu_users(two) == [str(QEMU_ID)]
        async with await pool.serial_ports.connect("s1") as port:
            await port.send_all(b"x")
            with trio.fail_after(60):
                assert await port.receive_some() == b"x"
        assert_private(two, two.folder, hosts.shared)
        await pool.power("s1", PowerAction.CUT)
        await pool.power("s1", PowerAction.START, there)
        await booted(two, "s1")
        await pool.destroy_server("s1")
        await pool.delete_disk("v1")


async def test_the_agent_reads_uefi_variables(hosts: TestHosts) -> None:
    """Another host needs them after a failure, and libvirt alone would keep them from the agent."""
    async with hosts.running_pool() as pool:
        here, local = await place_of(pool, hosts[0])
        await pool.create_server(idle_spec("s2", local, hardware=Hardware(Firmware.UEFI)), here)
        assert (await pool.power("s2", PowerAction.START, here)).power is PowerState.RUNNING
        await pool.power("s2", PowerAction.PAUSE)
        assert (await pool.hosts.vm("s2")).report.nvram
        assert_private(hosts[0], hosts[0].folder)
        assert len(qemu_users(hosts[0])) == 1
        await pool.destroy_server("s2")
