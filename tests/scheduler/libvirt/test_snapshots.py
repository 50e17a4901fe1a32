"""Snapshots and merges under a real QEMU, also with an agent that dies between the records and the domain."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest
import trio

from scheduler.drivers.capabilities import Consistency
from scheduler.drivers.hypervisor import (
    DiskSpec,
    HypervisorError,
    Migration,
    PowerAction,
    PowerState,
    TryAgain,
    Unreachable,
    WrongState,
)
from scheduler.libvirt.agent.files import write_record
from scheduler.libvirt.agent.servers.quiescing import Stillness
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.layers import Pull
from scheduler.libvirt.calls.disks import SnapshotVm
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.wire import Agent
from tests.scheduler.libvirt.idle import MIB, idle_spec, place_of, start_idle, until
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.guest import demo_image
from tests.support.hosts import TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Tgt

pytestmark = [pytest.mark.cluster, needs_hosts]

DOMAIN = "ringstead-s1"
CONFINED = """
from unittest.mock import AsyncMock
from ringstead.cli import main
from scheduler.libvirt.agent.storage import live
live.is_confined = AsyncMock(return_value=True)
del live.commit
main()
"""
"""An agent that takes its domains for confined by AppArmor, and cannot have them write to backing files."""


@dataclass
class Guest:
    """The running server `s1`, whose second own disk, `d`, has 16 MiB."""

    host: TestHost
    pool: LibvirtPool
    storage: Directory

    def write(self, mib: int, value: int, count: int = 1) -> None:
        """Fill MiBs of `d` through the running QEMU."""
        self.host.qemu_io(DOMAIN, 1, f"write -P {value} {mib}M {count}M")

    def open_layers(self) -> list[str]:
        """What the domain has open for `d`, from the top down."""
        return [source.get("file").rpartition("/")[2] for source in self._disk().iter("source")]

    def _disk(self):
        return fromstring(self.host.virsh("dumpxml", DOMAIN)).find("devices/disk/target[@dev='vdb']/..")

    async def holds(self, disk_id: str) -> list[int]:
        """The value in each MiB, without the zeros at the end."""
        data = await exported(self.pool, disk_id)
        assert data == b"".join(bytes([value]) * MIB for value in data[::MIB])
        return list(data[::MIB].rstrip(b"\0"))

    async def at_rest(self) -> list[int]:
        """What `d` holds after a clean stop."""
        await self.pool.power("s1", PowerAction.CUT)
        return await self.holds("d")

    async def used_mib(self) -> int:
        """By all layers."""
        return sum(disk.used_bytes for disk in (await self.pool.inventory(fresh=True)).disks) // MIB

    async def restart_agent(self, *program: str) -> None:
        """As after a crash."""
        self.host.kill_agent()
        self.host.start_agent(program or ("-m", "ringstead"))
        await self.pool.inventory(fresh=True)


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def guest(hosts: TestHosts) -> AsyncIterator[Guest]:
    """Deleting everything afterwards leaves only the cached image."""
    pool, host = hosts.pool(), hosts[0]
    _, sr = await place_of(pool, host)
    await start_idle(pool, host, "s1", disks=(DiskSpec("d", "d", 16 * MIB, sr),))
    yield Guest(host, pool, Directory(host.folder / "disks", sr, "local", "test", shared=False))
    await pool.destroy_server("s1")
    for disk_id in ("a", "b"):
        await pool.delete_disk(disk_id)
    assert {path.name[:6] for path in hosts.folder.glob("h*/disks/*/**/*") if path.is_file()} == {"image-"}


async def test_deleting_snapshots_of_a_running_disk_gives_space_back(guest: Guest) -> None:
    """Other snapshots keep their content, and the chain ends as short as it can be."""
    for snapshot_id, value in (("a", 1), ("b", 2)):
        guest.write(0, value, 6)
        guest.write(5 + value, value)
        await guest.pool.snapshot_disk("d", snapshot_id, snapshot_id)
    guest.write(0, 3, 5)
    assert (len(guest.open_layers()), await guest.used_mib() >= 19) == (3, True)
    await guest.pool.delete_disk("a")
    await until(lambda: trio.to_thread.run_sync(lambda: len(guest.open_layers()) == 2))
    assert await guest.holds("b") == [2] * 6 + [1, 2]
    await guest.pool.delete_disk("b")

    async def is_small() -> bool:
        return await guest.used_mib() <= 10

    await until(is_small)
    top, lower = guest.open_layers()
    assert (guest.storage.folder.layers / top).read_bytes()[:4096].count(b"/" + lower.encode()) == 0, "a relative name"
    guest.write(8, 4)
    assert await guest.at_rest() == [3] * 5 + [2, 1, 2, 4]


async def test_a_server_goes_back_and_forth_between_snapshots(guest: Guest) -> None:
    """Each keeps the size that it had, also when the disk grew while it ran."""
    pool = guest.pool
    guest.write(0, 1)
    await pool.snapshot_server("s1", "one", "one")
    await pool.resize_disk("d", 20 * MIB)
    guest.write(17, 2)
    await pool.snapshot_server("s1", "two", "two")
    guest.write(0, 3)
    await pool.revert_server("s1", "one")
    assert ((await pool.find_server("s1")).power, await guest.holds("d")) == (PowerState.HALTED, [1])
    assert (await guest.storage.find("d")).size_bytes == 16 * MIB
    await pool.delete_server_snapshot("one")
    await pool.revert_server("s1", "two")
    await pool.delete_server_snapshot("two")
    assert await guest.holds("d") == [1, *[0] * 16, 2]
    assert len(await guest.storage.chain("d")) == 1


@pytest.mark.parametrize("stalls_in", ["the look-up", "the lease check"])
async def test_a_late_revert_undoes_no_write(guest: Guest, monkeypatch: pytest.MonkeyPatch, stalls_in: str) -> None:
    """While its caller stalls, a repetition finishes the revert and the guest writes. The lease check passes."""
    pool, look_up = guest.pool, guest.pool.hosts.vm
    await pool.snapshot_server("s1", "one", "one")

    async def stall(place):
        if place == stalls_in:
            monkeypatch.setattr(pool.hosts, "vm", look_up)
            await pool.revert_server("s1", "one")
            await pool.power("s1", PowerAction.START)
            guest.write(0, 1)

    async def slow_look_up(server_id):
        await stall("the look-up")
        return await look_up(server_id)

    monkeypatch.setattr(pool.hosts, "vm", slow_look_up)
    with pytest.raises(TryAgain, match="has been reverted since"):
        await pool.reverts.revert("s1", "one", lambda: stall("the lease check"))
    assert await guest.at_rest() == [1]


async def test_a_snapshot_is_confirmed_only_after_a_report_lists_it(
    guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise deleting it would succeed, and do nothing, while its host is silent."""
    call = Agent.call

    async def then_die(agent: Agent, request, *arguments):
        answer = await call(agent, request, *arguments)
        if isinstance(request, SnapshotVm):
            guest.host.kill_agent()
        return answer

    with monkeypatch.context() as patched:
        patched.setattr(Agent, "call", then_die)
        with pytest.raises(Unreachable):
            await guest.pool.snapshot_server("s1", "one", "one")
    await guest.restart_agent()


async def test_a_suspended_server_resumes_on_the_right_layer(guest: Guest) -> None:
    """Its snapshot does not change afterwards, and its disk does not grow behind its memory."""
    guest.write(0, 1)
    await guest.pool.power("s1", PowerAction.SUSPEND)
    await guest.pool.snapshot_disk("d", "a", "a")
    with pytest.raises(WrongState, match="suspended"):
        await guest.pool.resize_disk("d", 20 * MIB)
    await guest.pool.power("s1", PowerAction.RESUME)
    guest.write(0, 2)
    assert (await guest.holds("a"), await guest.at_rest()) == ([1], [2])


async def test_a_snapshot_that_never_reached_the_domain_is_made_again(guest: Guest) -> None:
    """Nothing that the guest writes meanwhile is lost, and a guest that was left paused runs again."""
    entry = await guest.storage.settle("d", None)
    snapshot = replace(entry.disk, disk_id="a", uuid="u", snapshot_of="d", server_id="", holder="", attached_to="")
    await guest.storage.push(entry, snapshot=replace(snapshot, unfinished=True))
    guest.write(0, 1)
    write_record(
        guest.host.folder / "vms/s1/quiesced.json", Stillness(int(guest.host.virsh("domid", DOMAIN)), True, True)
    )
    guest.host.virsh("suspend", DOMAIN)
    await guest.restart_agent()
    await guest.pool.snapshot_disk("d", "a", "a")
    assert guest.host.virsh("domstate", DOMAIN) == "running"
    guest.write(1, 2)
    assert (await guest.holds("a"), await guest.at_rest()) == ([1], [1, 2])


@pytest.mark.parametrize(
    "then",
    [
        "has ended",
        *(pytest.param(each, marks=full_size_only) for each in ("still runs", "has ended, and the domain too")),
    ],
)
async def test_a_merge_outlives_its_agent(guest: Guest, then: str) -> None:
    """The next operation finds out what QEMU has done, and no layer is lost or left over."""
    for snapshot_id, value in (("a", 1), ("b", 2)):
        guest.write(value, value, 3)
        await guest.pool.snapshot_disk("d", snapshot_id, snapshot_id)
    guest.host.kill_agent()
    folder, (_, upper, lower) = guest.storage.folder, guest.open_layers()
    await guest.storage.delete("a")
    await guest.storage.transact(lambda: folder.commit(replace(folder.get("d"), merging=upper)))
    speed = ("--bandwidth", "1", "--bytes") if then == "still runs" else ("--wait",)
    paths = ("--top", folder.layers / upper, "--base", folder.layers / lower)
    guest.host.virsh("blockcommit", DOMAIN, "vdb", *paths, "--keep-relative", *speed)
    guest.write(0, 3)
    if then.endswith("too"):
        guest.host.virsh("destroy", DOMAIN)
    await guest.restart_agent()
    await guest.pool.resize_disk("d", 20 * MIB)
    assert (await guest.holds("b"), await guest.at_rest()) == ([0, 1, 2, 2, 2], [3, 1, 2, 2, 2])
    assert len(await guest.storage.chain("b")) == 1


@pytest.mark.parametrize(
    "then", ["has ended", *(pytest.param(each, marks=full_size_only) for each in ("still runs", "QEMU is killed"))]
)
async def test_a_pull_outlives_its_agent(guest: Guest, then: str) -> None:
    """The pulled layer is deleted only once the top is known to hold its data."""
    guest.write(0, 1, 3)
    await guest.pool.snapshot_disk("d", "a", "a")
    guest.write(0, 2)
    guest.host.qemu_io(DOMAIN, 1, "flush")
    guest.host.kill_agent()
    folder, pull = guest.storage.folder, Pull(*guest.open_layers())
    await guest.storage.delete("a")
    await guest.storage.transact(lambda: folder.commit(replace(folder.get("d"), pull=pull)))
    guest.host.virsh("blockpull", DOMAIN, "vdb", *(("1", "--bytes") if then == "still runs" else ("--wait",)))
    if then == "QEMU is killed":
        guest.host.run("sh", "-c", f"kill -9 $(cat /run/libvirt/qemu/{DOMAIN}.pid)")
    await guest.restart_agent()
    await guest.pool.snapshot_disk("d", "b", "b")
    assert await guest.holds("b") == await guest.at_rest() == [2, 1, 1]
    assert then != "has ended" or not (folder.layers / pull.backing).exists()


@full_size_only
async def test_a_long_chain_shrinks_without_a_write_to_a_backing_file(guest: Guest) -> None:
    """Also below a snapshot, which keeps its content."""
    for index in range(12):
        guest.write(index, index + 1)
        await guest.pool.snapshot_disk("d", "a" if index == 11 else f"old{index}", "a")
    guest.write(0, 20)
    guest.host.kill_agent()
    for index in range(11):
        await guest.storage.delete(f"old{index}")
    await guest.restart_agent("-c", CONFINED)

    async def is_short() -> bool:
        return (len(guest.open_layers()), len(await guest.storage.chain("a"))) == (2, 1)

    await until(is_short)
    assert (await guest.holds("a"), await guest.at_rest()) == ([*range(1, 13)], [20, *range(2, 13)])
    await guest.restart_agent()


@full_size_only
async def test_a_pull_without_room_is_reported_or_becomes_a_commit(guest: Guest) -> None:
    """The first under AppArmor, and the second without."""
    cramped = "from scheduler.libvirt.agent.disks import merging; merging._room_bytes = lambda storage: 6 << 20\n"
    await guest.restart_agent("-c", cramped + CONFINED)
    for snapshot_id, value in (("a", 1), ("b", 2)):
        guest.write(value, value, 2)
        await guest.pool.snapshot_disk("d", snapshot_id, snapshot_id)
    for snapshot_id in ("a", "b"):
        await guest.pool.delete_disk(snapshot_id)

    async def faults() -> list[str]:
        return [fault for sr in (await guest.pool.inventory(fresh=True)).srs for fault in sr.merge_faults]

    await until(faults)
    assert (await faults())[0].startswith("disk d has 3 layers: storage host-1-local has too little free space")
    await guest.restart_agent("-c", cramped + "from ringstead.cli import main; main()")
    await until(lambda: trio.to_thread.run_sync(lambda: len(guest.open_layers()) == 2))
    assert (await faults(), await guest.at_rest()) == ([], [0, 1, 2, 2])
    await guest.restart_agent()


@pytest.mark.parametrize("through", ["directory", pytest.param("iSCSI", marks=full_size_only)])
async def test_snapshots_move_with_a_running_server(hosts: TestHosts, guest: Guest, through: str) -> None:
    """The server goes back to one after moving there and back. On iSCSI, one of its disks is of each kind."""
    pool, (here, local), (there, other) = guest.pool, *[await place_of(guest.pool, host) for host in hosts.hosts]
    with ExitStack() as stack:
        sr = (
            other
            if through == "directory"
            else (await pool.storages.add(stack.enter_context(Tgt(hosts)).new_lun(512 * MIB))).id
        )
        guest.write(0, 1)
        await pool.snapshot_server("s1", "one", "one")
        guest.write(1, 2)
        await pool.snapshot_disk("d", "a", "a")
        guest.write(2, 3)
        await pool.migrate("s1", Migration(there, {"s1-root": other, "d": sr}))
        moved = replace(guest, host=hosts[1])
        if through == "directory":
            assert len(moved.open_layers()) == 3
        await pool.snapshot_server("s1", "two", "two")
        moved.write(3, 4)
        await pool.migrate("s1", Migration(here, {"s1-root": local, "d": local}))
        assert (await guest.holds("a"), await guest.at_rest()) == ([1, 2], [1, 2, 3, 4])
        for snapshot_id, content in (("one", [1]), ("two", [1, 2, 3])):
            await pool.revert_server("s1", snapshot_id)
            assert await guest.holds("d") == content
        if through != "directory":
            await pool.storages.remove(sr)


@full_size_only
@pytest.mark.timeout(1800)
async def test_the_agent_dies_at_each_step_of_a_snapshot_and_its_deletion(guest: Guest) -> None:
    """The guest writes after each crash. A repetition finishes the work, and no write is lost."""
    pool, plan = guest.pool, guest.host.folder / "plan"

    async def repeated(verb: Callable[..., Awaitable[object]], *arguments: str) -> None:
        """A merge in the background can also be what dies."""
        try:
            await verb(*arguments)
        except (Unreachable, TryAgain):
            assert not plan.exists()
            await guest.restart_agent("-m", "tests.support.dying_agent", str(plan))
            guest.write(6, value)
            await verb(*arguments)

    await guest.restart_agent("-m", "tests.support.dying_agent", str(plan))
    for step in itertools.count():
        value = step % 200 + 1
        guest.write(0, value, 6)
        plan.with_suffix(".new").write_text(str(step))
        plan.with_suffix(".new").replace(plan)
        await repeated(pool.snapshot_server, "s1", "one", "one")
        guest.write(7, value, 5)
        await repeated(pool.delete_server_snapshot, "one")
        guest.write(12, value)
        if plan.exists():
            plan.unlink()
            break
        await repeated(pool.snapshot_disk, "d", "a", "a")
        assert await guest.holds("a") == [value] * 13, step
        await pool.delete_disk("a")
        await until(lambda: trio.to_thread.run_sync(lambda: len(guest.open_layers()) <= 2))
    assert step > 20
    await guest.restart_agent()


@full_size_only
async def test_linux_is_frozen_for_a_snapshot_and_always_thawed(hosts: TestHosts, tmp_path: Path) -> None:
    """A file that the guest has not synced is in the snapshot, and a guest that a dead agent left frozen writes again."""
    pool, host, plan = hosts.pool(), hosts[0], hosts[0].folder / "plan"
    await trio.run_process(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", demo_image(), tmp_path / "raw"])
    uuid, sr = await place_of(pool, host)
    root = DiskSpec("s1-root", "root", 0, sr, Image((tmp_path / "raw").read_bytes()))
    await pool.create_server(idle_spec("s1", sr, root=root, memory_bytes=128 * MIB, nics=()), uuid)
    await pool.power("s1", PowerAction.START, uuid)

    await until(lambda: trio.to_thread.run_sync(lambda: "state='connected'" in host.virsh("dumpxml", DOMAIN)))
    host.write_in_guest(DOMAIN, "/root/note", b"never synced by the guest")
    await pool.snapshot_disk("s1-root", "a", "a")
    assert b"never synced by the guest" in await exported(pool, "a")
    for freeze, consistency in ((False, Consistency.NOT_FROZEN), (True, Consistency.FROZEN)):
        assert await pool.backups.snapshot_together([("s1-root", "c", "c")], freeze=freeze) is consistency
    await pool.delete_disk("c")
    for step in itertools.count():
        host.kill_agent()
        host.start_agent(("-m", "tests.support.dying_agent", str(plan)))
        await pool.inventory(fresh=True)
        plan.write_text(str(step))
        with pytest.raises(HypervisorError):
            await pool.snapshot_disk("s1-root", f"b{step}", "b")
        if host.ask_guest(DOMAIN, "fsfreeze-status") == "frozen":
            break
    host.kill_agent()
    host.start_agent()
    await until(lambda: trio.to_thread.run_sync(lambda: host.ask_guest(DOMAIN, "fsfreeze-status") == "thawed"))
    host.write_in_guest(DOMAIN, "/root/note", b"again")
    await pool.inventory(fresh=True)
    await pool.destroy_server("s1")
    for disk_id in ("a", *(f"b{each}" for each in range(step + 1))):
        await pool.delete_disk(disk_id)
