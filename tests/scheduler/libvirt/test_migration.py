"""Moves between real hosts, with agents that die at each of their steps."""

from __future__ import annotations

import itertools
from contextlib import suppress
from xml.etree.ElementTree import SubElement, fromstring, tostring

import pytest
import trio

from scheduler.drivers.hypervisor import (
    DiskSpec,
    Hardware,
    HypervisorError,
    Migration,
    NextHost,
    PowerAction,
    PowerState,
)
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.calls.moves import CheckTarget, EndMove, PrepareTarget
from scheduler.libvirt.model import Move
from scheduler.records.types import Firmware
from tests.scheduler.libvirt.idle import MIB, boots_of, domains_of, idle_spec, place_of, start_idle, until
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_hosts]


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def pool(hosts):
    pool = hosts.pool()
    yield pool
    with trio.CancelScope(shield=True):
        await pool.destroy_server("s1")
        await pool.delete_disk("v1")


@pytest.fixture(scope="module")
def shared(hosts):
    """The uuid of a storage that both hosts reach."""
    return trio.run(hosts.pool().storages.add, StorageSpec("nas", StorageKind.SHARED, path=str(hosts.shared))).id


async def to(pool, host, *disk_ids):
    uuid, sr = await place_of(pool, host)
    return Migration(uuid, dict.fromkeys(disk_ids, sr))


def write(host, byte, device=0, length="512"):
    """At 2 MiB, as the guest would."""
    host.qemu_io("ringstead-s1", device, f"write -P {byte} 2M {length}")


async def byte_of(pool, disk_id):
    return (await exported(pool, disk_id))[2 * MIB]


def layers_of(host):
    return [path.name for path in host.folder.rglob("*.qcow2") if not path.name.startswith("image-")]


async def settled(pool, hosts):
    """The host that has the server, once both have ended the move. The other has nothing of it."""

    async def is_over():
        await pool.inventory(fresh=True)
        view = pool.hosts.view
        return all(map(view.is_live, view.hosts)) and [each.vm.move for each in view.records] == [None]

    await until(is_over)
    view = pool.hosts.view
    home = hosts.named(view.hosts[view.vms["s1"].host].report.host.name)
    (other,) = (host for host in hosts.hosts if host is not home)
    assert (domains_of(other), layers_of(other)) == ([], [])
    assert not any(disk.unfinished for disk in view.copies)
    assert {disk.holder for disk in view.copies if disk.attached_to} == {view.vms["s1"].host}
    return home, other


@pytest.mark.parametrize("action", [PowerAction.START, PowerAction.PAUSE, PowerAction.SUSPEND])
async def test_a_guest_keeps_its_memory_disks_and_cd(hosts, pool, action):
    """It moves there and back in the state that it was in, and never boots again."""
    _, sr = await place_of(pool, hosts[0])
    await start_idle(pool, hosts[0], "s1", cd=DiskSpec("s1-root-iso", "cd", MIB, sr, Image(bytes(MIB))))
    await pool.create_disk(DiskSpec("v1", "v1", 4 * MIB, sr))
    await pool.attach_disk("s1", "v1")
    write(hosts[0], 7)
    write(hosts[0], 8, device=1)
    power = (await pool.power("s1", action)).power
    for host in (hosts[1], hosts[0]):
        await pool.migrate("s1", await to(pool, host, "s1-root", "v1"))
        assert (await settled(pool, hosts))[0] is host
        assert (await pool.find_server("s1")).power is power
    if power is not PowerState.RUNNING:
        await pool.power("s1", PowerAction.UNPAUSE if power is PowerState.PAUSED else PowerAction.RESUME)
    await pool.power("s1", PowerAction.SHUT_DOWN)
    assert (boots_of(hosts[0], "s1"), await byte_of(pool, "s1-root"), await byte_of(pool, "v1")) == (0, 7, 8)


async def test_uefi_variables_move_with_a_running_server(hosts, pool):
    """The target has them at its own path."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr, hardware=Hardware(Firmware.UEFI), memory_bytes=128 * MIB), uuid)
    await pool.power("s1", PowerAction.START, uuid)
    await pool.migrate("s1", await to(pool, hosts[1], "s1-root"))
    assert fromstring(hosts[1].virsh("dumpxml", "ringstead-s1")).findtext("os/nvram").startswith(str(hosts[1].folder))
    assert pool.hosts.view.vms["s1"].report.nvram


async def arriving(pool, hosts, power):
    """The record that the source would send."""
    from scheduler.libvirt.agent.servers.moving.source import as_arrived

    (here, old), (there, new) = [await place_of(pool, host) for host in hosts.hosts]
    agents = ((host.name, host.agent.address) for host in hosts.hosts)
    move = Move(f"move-{power.value}", here, there, *agents, (("s1-root", old, new),), power)
    return as_arrived(pool.hosts.view.vms["s1"].vm, move)


async def test_a_cpu_that_lacks_a_feature_is_refused_before_the_move(hosts, pool):
    """The emulated hosts are alike, so the guest's description is given a feature that QEMU cannot emulate."""
    await start_idle(pool, hosts[0], "s1")
    vm = await arriving(pool, hosts, PowerState.RUNNING)
    domain = fromstring(hosts[0].virsh("dumpxml", "--migratable", "ringstead-s1"))
    await hosts[1].agent.call(CheckTarget(vm, tostring(domain, "unicode")))
    SubElement(domain.find("cpu"), "feature", policy="require", name="avx512f")
    with pytest.raises(NextHost, match=r"avx512f.*stop server s1"):
        await hosts[1].agent.call(CheckTarget(vm, tostring(domain, "unicode")))


async def test_a_move_that_was_given_up_is_never_prepared_or_committed(hosts, pool):
    """A call that was stalled for long changes nothing."""
    uuid, sr = await place_of(pool, hosts[0])
    await pool.create_server(idle_spec("s1", sr), uuid)
    vm, target = await arriving(pool, hosts, PowerState.HALTED), hosts[1].agent
    assert not await target.call(EndMove("s1", vm.move.move_id, commit=False))
    with pytest.raises(HypervisorError, match="has ended"):
        await target.call(PrepareTarget(vm, "", b""))
    assert not await target.call(EndMove("s1", vm.move.move_id, commit=True))
    assert (await settled(pool, hosts))[0] is hosts[0]


async def test_a_cancelled_move_leaves_the_guest_running_where_it_was(hosts, pool):
    """The cancellation returns once that is so."""
    await start_idle(pool, hosts[0], "s1")
    hosts[0].virsh("migrate-setspeed", "ringstead-s1", "1")
    await pool.resize_disk("s1-root", 128 * MIB)
    write(hosts[0], 9, length="100M")  # a hundred seconds at that speed
    migration = await to(pool, hosts[1], "s1-root")
    with trio.CancelScope() as scope:
        await pool.migrate("s1", migration, lambda done: scope.cancel())
    assert scope.cancelled_caught
    vm = await pool.find_server("s1")
    assert (vm.power, vm.host) == (PowerState.RUNNING, (await place_of(pool, hosts[0]))[0])
    assert (await settled(pool, hosts))[0] is hosts[0]


@pytest.mark.parametrize("stride", [7, pytest.param(1, marks=full_size_only)])
@pytest.mark.parametrize("dies", ["source", "target"])
@pytest.mark.parametrize(
    ("runs", "is_shared"),
    [(True, False), (True, True), (False, False), pytest.param(False, True, marks=full_size_only)],
)
async def test_an_agent_dies_at_each_step_of_a_move(hosts, pool, shared, runs, is_shared, dies, stride):
    """Exactly one host has the server afterwards, with all that was written, and a running guest runs on."""
    plans = {host: hosts.folder / f"{host.name}.step" for host in hosts.hosts}

    def restart(host):
        host.kill_agent()
        host.start_agent(("-m", "tests.support.dying_agent", str(plans[host])))

    for host in hosts.hosts:
        restart(host)
    await start_idle(pool, hosts[0], "s1", shared if is_shared else "")
    await pool.snapshot_server("s1", "snap", "before")
    write(hosts[0], written := 1)
    if not runs:
        await pool.power("s1", PowerAction.SHUT_DOWN)
    stride = min(stride, 4) if is_shared else stride  # such a move has few steps
    (home, other), copied = hosts.hosts, () if is_shared else ("s1-root",)
    for step in itertools.count(stride // 2, stride):
        victim, migration = home if dies == "source" else other, await to(pool, other, *copied)
        plans[victim].with_suffix(".new").write_text(str(step))
        plans[victim].with_suffix(".new").replace(plans[victim])
        with suppress(HypervisorError):
            await pool.migrate("s1", migration)
        if plans[victim].exists():
            plans[victim].unlink()
            break
        restart(victim)
        home, other = await settled(pool, hosts)
        assert (await pool.find_server("s1")).power is (PowerState.RUNNING if runs else PowerState.HALTED), step
        if runs:
            await pool.snapshot_disk("s1-root", "look", "look")
        assert await byte_of(pool, "look" if runs else "s1-root") == written, step
        if runs:
            await pool.delete_disk("look")
            write(home, written := written + 1)
    assert step > stride
    assert (await settled(pool, hosts))[0] is other
    await pool.revert_server("s1", "snap")
    assert await byte_of(pool, "s1-root") == 0
