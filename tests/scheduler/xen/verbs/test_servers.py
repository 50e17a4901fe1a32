"""Servers in a pool: made whole or not at all, powered, removed with what is theirs."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import ANY, Mock

import pytest
import trio

from scheduler.drivers.hypervisor import (
    DiskSpec,
    Gone,
    HypervisorError,
    NextHost,
    PoolInventory,
    PowerAction,
    PowerState,
    Refused,
    TryAgain,
    WrongState,
)
from scheduler.xen.driver import XenPool
from scheduler.xensim.model.latency import Latencies
from tests.scheduler.xen.simulated import MIB, Image, Simulation, content_of, driving, local_sr, server_spec, shared_sr


async def started(pool: XenPool, inventory: PoolInventory, server_id: str = "s1") -> None:
    """A running server on the first host."""
    host = inventory.hosts[0].uuid
    await pool.create_server(server_spec(inventory, server_id), host)
    await pool.power(server_id, PowerAction.START, host)


@pytest.mark.parametrize("template", ["Other install media", "Debian Bookworm 12"])
async def test_from_a_template_without_disks(sim: Simulation, pool: XenPool, template: str) -> None:
    """Its settings, our disks: what the template would provision is not made beside them."""
    inventory = await pool.inventory()
    made = await pool.create_server(server_spec(inventory, template=template), inventory.hosts[0].uuid)
    assert [disk.disk_id for disk in made.disks] == ["s1-root"]
    assert (made.memory_bytes, made.name) == (256 * MIB, "server s1")
    assert len(sim.disks()) == 1
    assert (await pool.inventory(fresh=True)).templates == inventory.templates


@pytest.mark.slow
@pytest.mark.parametrize("same_sr", [True, False])
async def test_from_a_template_with_a_disk(sim: Simulation, pool: XenPool, same_sr: bool) -> None:
    """Its disk is cloned where it is or copied where it is wanted, grown, tagged; the template's own stays as it
    was."""
    inventory = await pool.inventory()
    spec = server_spec(
        inventory, "golden", root=DiskSpec("g", "gold", 32 * MIB, shared_sr(inventory).uuid, Image(b"gold" * MIB))
    )
    await pool.create_server(spec, inventory.hosts[0].uuid)
    [vm] = sim.servers()
    config = {key: value for key, value in vm["other_config"].items() if not key.startswith("ringstead")}
    sim.pool().database.set(vm, is_a_template=True, name_label="Golden", other_config=config)
    [gold] = sim.disks()
    sim.pool().database.set(gold, other_config={"theirs": "yes"})
    sim.settle()
    sr = shared_sr(inventory) if same_sr else local_sr(inventory, inventory.hosts[0])
    spec = server_spec(inventory, template="Golden", root=DiskSpec("s1-root", "root", 64 * MIB, sr.uuid))
    made = await pool.create_server(spec, inventory.hosts[0].uuid)
    assert [disk.disk_id for disk in made.disks] == ["s1-root"]
    disks = {disk.uuid: disk for disk in (await pool.inventory(fresh=True)).disks}
    root = disks[made.disks[0].disk]
    assert (root.sr, root.size_bytes, root.server_id, root.unfinished) == (sr.uuid, 64 * MIB, "s1", False)
    [new] = [vdi for vdi in sim.disks() if vdi.uuid == root.uuid]
    assert content_of(sim, new)[: 4 * MIB] == b"gold" * MIB
    assert gold["other_config"] == {"theirs": "yes"}
    await pool.destroy_server("s1")
    assert [vdi.ref for vdi in sim.disks()] == [gold.ref]


@pytest.mark.slow
async def test_from_an_image(sim: Simulation, pool: XenPool) -> None:
    """The disk holds the image's bytes, on an SR that the master does not reach: the pool redirects, the driver
    follows."""
    inventory = await pool.inventory()
    image = Image(bytes(range(256)) * 4096 * 5)
    sr = local_sr(inventory, inventory.hosts[1])
    spec = server_spec(inventory, template="Debian Bookworm 12", root=DiskSpec("r", "root", 64 * MIB, sr.uuid, image))
    made = await pool.create_server(spec, inventory.hosts[1].uuid)
    [vdi] = sim.disks()
    assert content_of(sim, vdi)[: image.size_bytes] == image.content
    assert [disk.disk_id for disk in made.disks] == ["r"]
    running = await pool.power("s1", PowerAction.START, inventory.hosts[1].uuid)
    assert running.host == inventory.hosts[1].uuid


STEPS = [
    "VM.create",
    "VM.set_name_label",
    "VIF.create",
    "VDI.create",
    "http.import_raw_vdi",
    "VBD.create",
    "VDI.remove_from_other_config",
    "VM.remove_from_other_config",
]
CLONING = ["VM.clone", "VM.set_other_config", "VM.provision", "VM.set_memory_limits", "VM.set_VCPUs_max"]


@pytest.mark.slow
@pytest.mark.parametrize(("method", "template"), [(m, "") for m in STEPS] + [(m, "Alpine Linux 3") for m in CLONING])
async def test_a_build_that_fails_leaves_nothing(sim: Simulation, pool: XenPool, method: str, template: str) -> None:
    """Whichever step the pool refuses, the VM and its disks are gone afterwards, and the next attempt works."""
    inventory = await pool.inventory()
    root = DiskSpec("r", "root", 64 * MIB, shared_sr(inventory).uuid, Image(b"x" * MIB))
    spec = server_spec(inventory, root=root, template=template, disks=(DiskSpec("d2", "data", 8 * MIB, root.sr),))
    sim.fault(method, error=["SR_FULL", "1", "0"], count=1)
    with pytest.raises(HypervisorError):
        await pool.create_server(spec, inventory.hosts[0].uuid)
    assert sim.servers() == []
    assert sim.disks() == []
    made = await pool.create_server(replace(spec, build=2), inventory.hosts[0].uuid)
    assert made.build == 2
    assert not made.unfinished


@pytest.mark.slow
@pytest.mark.parametrize("cut", ["before", "during", "after"])
@pytest.mark.parametrize(
    ("method", "template"),
    [(m, "") for m in STEPS if not m.startswith("http")] + [(m, "Alpine Linux 3") for m in CLONING],
)
async def test_a_connection_cut_in_a_build(
    sim: Simulation, pool: XenPool, method: str, template: str, cut: str
) -> None:
    """Whether the call was done or not, there is one whole server in the end, or nothing and Unreachable; never two."""
    inventory = await pool.inventory()
    spec = server_spec(inventory, template=template)
    sim.fault(method, cut=cut, count=1)
    try:
        made = await pool.create_server(spec, inventory.hosts[0].uuid)
    except HypervisorError:
        made = await pool.create_server(replace(spec, build=2), inventory.hosts[0].uuid)
    assert sim.faults_left() == 0
    assert not made.unfinished
    assert len(sim.servers()) == 1
    assert len(sim.disks()) == 1
    assert len([vif for vif in sim.rows("VIF") if vif["VM"] == sim.servers()[0].ref]) == 1


async def test_a_cancelled_build_leaves_nothing(sim: Simulation, pool: XenPool) -> None:
    """Cancelling the task that builds is a failure like any other."""
    inventory = await pool.inventory()
    sim.fault("VBD.create", hang=True, count=1)
    scope = trio.CancelScope()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sim.cancel_at_fault, scope)
        with scope:
            await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
    assert scope.cancelled_caught
    assert sim.servers() == []
    assert sim.disks() == []


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"template": "no such template"}, Refused),
        ({"root": DiskSpec("r", "root", 1 << 20, "no such sr")}, Gone),
        ({"name": "a \x07 bell"}, Refused),
        ({"memory_bytes": 0}, Refused),
        ({"vcpu_count": 0}, Refused),
    ],
)
async def test_what_makes_no_sense_is_refused_and_leaves_nothing(
    sim: Simulation, pool: XenPool, change: dict[str, object], error: type[HypervisorError]
) -> None:
    """With an error of its class."""
    inventory = await pool.inventory()
    with pytest.raises(error):
        await pool.create_server(server_spec(inventory, **change), inventory.hosts[0].uuid)
    assert sim.servers() == []
    assert sim.disks() == []


async def test_an_image_that_is_none_is_refused_before_anything_is_made(sim: Simulation, pool: XenPool) -> None:
    """And one that is larger than its disk."""
    inventory = await pool.inventory()
    sr = shared_sr(inventory).uuid
    for image, size in ((Image(b"QFI\xfb" + bytes(MIB)), 64 * MIB), (Image(bytes(2 * MIB)), MIB)):
        spec = server_spec(inventory, root=DiskSpec("r", "root", size, sr, image))
        with pytest.raises(Refused):
            await pool.create_server(spec, inventory.hosts[0].uuid)
    assert sim.disks() == []


async def test_a_guest_that_does_not_obey(sim: Simulation, pool: XenPool) -> None:
    """TryAgain: its user may be saving files."""
    inventory = await pool.inventory()
    await started(pool, inventory)
    sim.fault("VM.clean_shutdown", error=["VM_SHUTDOWN_TIMEOUT", "vm", "1200"], count=1)
    with pytest.raises(TryAgain):
        await pool.power("s1", PowerAction.SHUT_DOWN)


async def test_a_host_without_memory(pool: XenPool) -> None:
    """NextHost, and the server is halted still."""
    inventory = await pool.inventory()
    host = inventory.hosts[0]
    await pool.create_server(server_spec(inventory, memory_bytes=host.memory_free_bytes + MIB), host.uuid)
    with pytest.raises(NextHost):
        await pool.power("s1", PowerAction.START, host.uuid)
    found = await pool.find_server("s1")
    assert found is not None
    assert found.power is PowerState.HALTED


@pytest.mark.parametrize("cut", ["before", "during", "after"])
@pytest.mark.parametrize("method", ["VM.start_on", "VM.unpause"])
async def test_a_connection_cut_in_a_start(sim: Simulation, pool: XenPool, method: str, cut: str) -> None:
    """The server runs, once, or the start can be said again."""
    inventory = await pool.inventory()
    host = inventory.hosts[0].uuid
    await pool.create_server(server_spec(inventory), host)
    sim.fault(method, cut=cut, count=1)
    assert (await pool.power("s1", PowerAction.START, host)).power is PowerState.RUNNING
    assert sim.faults_left() == 0


async def test_a_start_that_fails_half_way_is_taken_back(sim: Simulation, pool: XenPool) -> None:
    """A VM that is left paused would hold its memory for nobody."""
    inventory = await pool.inventory()
    host = inventory.hosts[0].uuid
    await pool.create_server(server_spec(inventory), host)
    sim.fault("VM.unpause", error=["INTERNAL_ERROR", "boom"], count=1)
    with pytest.raises(Refused):
        await pool.power("s1", PowerAction.START, host)
    found = await pool.find_server("s1")
    assert found is not None
    assert found.power is PowerState.HALTED


async def test_destroying_takes_its_disks_only(sim: Simulation, pool: XenPool) -> None:
    """Volumes stay, detached; other people's VMs and disks are as they were; twice is as once."""
    inventory = await pool.inventory()
    await started(pool, inventory)
    await pool.create_disk(DiskSpec("v1", "volume", 8 * MIB, shared_sr(inventory).uuid))
    await pool.attach_disk("s1", "v1")
    await pool.snapshot_server("s1", "snap1", "before")
    others = {vm.ref for vm in sim.rows("VM") if vm not in sim.servers()}
    await pool.destroy_server("s1")
    await pool.destroy_server("s1")
    assert sim.servers() == []
    [volume] = sim.disks()
    assert volume["other_config"]["ringstead-disk"] == "v1"
    assert {vm.ref for vm in sim.rows("VM")} == others
    await pool.delete_disk("v1")
    assert sim.disks() == []


async def test_what_is_not_ours_is_not_touched(sim: Simulation, pool: XenPool) -> None:
    """Another cluster's server of the same id in the same pool is seen, and nothing else."""
    inventory = await pool.inventory()
    await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
    [vm], [vdi] = sim.servers(), sim.disks()
    for row in (vm, vdi):
        sim.pool().database.set(row, other_config={**row["other_config"], "ringstead-cluster": "c2"})
    sim.settle()
    assert await pool.find_server("s1") is None
    await pool.destroy_server("s1")
    await pool.delete_disk("s1-root")
    for verb in (pool.remove_vm(vm.uuid), pool.remove_disk(vdi.uuid)):
        with pytest.raises(Refused):
            await verb
    assert sim.servers() == [vm]
    assert sim.disks() == [vdi]
    assert [(facts.server_id, facts.uuid) for facts in (await pool.inventory(fresh=True)).vms] == [("", vm.uuid)]


async def test_consoles_and_names(sim: Simulation, pool: XenPool) -> None:
    """A running server has a console, whose address holds no session."""
    inventory = await pool.inventory()
    await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
    with pytest.raises(WrongState):
        await pool.console_url("s1")
    await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    url = await pool.console_url("s1")
    assert "/console" in url
    assert "session" not in url
    await pool.set_name("s1", 'näme <with> & "marks"')
    found = await pool.find_server("s1")
    assert found is not None
    assert found.name == 'näme <with> & "marks"'


@pytest.mark.slow
async def test_a_host_that_dies_while_a_server_starts(sim: Simulation) -> None:
    """Another host: the pool says that it lost this one."""
    sim.pool().latencies = Latencies(start_s=600.0)
    async with driving(sim.xen_pool()) as pool:
        inventory = await pool.inventory()
        host = inventory.hosts[1].uuid
        await pool.create_server(server_spec(inventory, host=1), host)
        async with trio.open_nursery() as nursery:

            @nursery.start_soon
            async def _() -> None:
                with pytest.raises(NextHost):
                    await pool.power("s1", PowerAction.START, host)

            with trio.fail_after(10):
                while not sim.servers()[0]["current_operations"]:
                    await trio.sleep(0.02)
            sim.site.kill(sim.pool(), sim.host(1))
            sim.settle()


async def test_slow_starts_leave_a_session_for_other_calls(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """While one of two sessions waits for a host to unpause a VM, the next start does not take the other."""
    async with driving(sim.xen_pool(sessions=2)) as pool, trio.open_nursery() as nursery:
        inventory = await pool.inventory()
        sim.fault("VM.unpause", hang=True, count=1)
        nursery.start_soon(started, pool, inventory)
        with trio.CancelScope() as waiting:
            await sim.cancel_at_fault(waiting)
        monkeypatch.setattr(pool._context, "task", task := Mock(wraps=pool._context.task))
        await started(pool, inventory, "s2")
        task.assert_any_call("VM.unpause", ANY)
        nursery.cancel_scope.cancel()
