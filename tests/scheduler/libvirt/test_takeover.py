"""A dead host's servers on real hosts, with idle domains on a shared directory."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
import trio

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import (
    DiskSpec,
    HypervisorError,
    PowerAction,
    PowerState,
    Refused,
    Unreachable,
    WrongState,
)
from scheduler.drivers.notes import MemoryNotes
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.probe import machine_answers
from tests.scheduler.libvirt.idle import MIB, booted, domains_of, idle_spec, place_of, start_idle, until
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import FULL_SIZE

pytestmark = [pytest.mark.cluster, needs_hosts]
SEEDS = 60 if FULL_SIZE else 4


@dataclass
class Site:
    """Two hosts with a shared directory. `one` and `two` are their uuids; `local` is the first one's own storage."""

    hosts: TestHosts
    pool: LibvirtPool
    one: str
    two: str
    local: str
    shared: str

    def cut_off(self) -> None:
        """The controller no longer reaches the first host, which runs on."""
        self.hosts.members[0] = Member(self.hosts[0].name, f"unix:{self.hosts.folder}/nobody")

    def reconnect(self) -> None:
        """It reaches both again."""
        self.hosts.members = [Member(host.name, host.config.address) for host in self.hosts.hosts]

    async def tidied(self) -> LibvirtPool:
        """A restarted controller that has brought all hosts up to date."""
        pool = self.hosts.pool()
        await pool.inventory(fresh=True)
        assert await pool.fencing.tidy()
        return pool

    def records(self, index: int) -> list[str]:
        """The servers that have a folder on a host."""
        return sorted(path.parent.name for path in (self.hosts[index].folder / "vms").glob("*/vm.json"))


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        trio.run(made.pool().storages.add, StorageSpec("nfs", StorageKind.SHARED, path=str(made.shared)))
        yield made


@pytest.fixture
async def site(hosts: TestHosts) -> AsyncIterator[Site]:
    """Afterwards nothing is left: neither records nor disks nor notes of what a host has missed."""
    pool = hosts.pool()
    (one, local), (two, _) = [await place_of(pool, host) for host in hosts.hosts]
    site = Site(hosts, pool, one, two, local, next(sr.uuid for sr in (await pool.inventory()).srs if sr.shared))
    yield site
    site.reconnect()
    with trio.CancelScope(shield=True):
        pool = await site.tidied()
        for server_id in ("s1", "s2"):
            await pool.destroy_server(server_id)
        await pool.delete_disk("v1")
    assert site.records(0) == site.records(1) == []
    assert [disk.disk_id for disk in pool.hosts.view.copies if disk.user] == []
    assert [key for key in hosts.notes.values if key.startswith("missed/")] == []


async def with_volume(site: Site, server_id: str) -> None:
    """Attach the new shared volume `v1`."""
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, site.shared))
    await site.pool.attach_disk(server_id, "v1")


@pytest.mark.slow
async def test_a_server_restarts_elsewhere_after_a_power_cut(site: Site) -> None:
    """Only once its host is declared dead. On its return the host forgets it, and keeps the one with a local disk."""
    first, second = site.hosts.hosts
    await site.pool.create_server(idle_spec("s1", site.shared), site.one)
    await with_volume(site, "s1")
    await site.pool.power("s1", PowerAction.START, site.one)
    await site.pool.create_server(idle_spec("s2", site.local), site.one)
    assert await site.pool.fencing.signs_of_life(site.one) is Signs.AGENT
    with pytest.raises(WrongState, match="answers"):
        await site.pool.declare_dead(site.one)

    first.power_cut()
    pool = site.hosts.pool()
    with pytest.raises(WrongState, match="not fenced"):
        await pool.fencing.take_over("s1", site.two)
    assert (await pool.find_server("s1")).power is PowerState.RUNNING
    assert await pool.fencing.signs_of_life(site.one) is Signs.NONE
    await site.pool.declare_dead(site.one)
    assert [host.fenced for host in (await pool.inventory(fresh=True)).hosts] == [True, False], "a second controller"
    with pytest.raises(Refused, match="has a disk on the dead host"):
        await pool.fencing.take_over("s2", site.two)
    vm = await pool.power("s1", PowerAction.START, site.two)
    await booted(second, "s1")
    assert (vm.host, [disk.disk_id for disk in vm.disks]) == (site.two, ["s1-root", "v1"])

    first.power_on()
    async with site.hosts.running_pool() as pool:
        await until(lambda: trio.to_thread.run_sync(lambda: site.records(0) == ["s2"]))
        assert not any(host.fenced for host in (await pool.inventory(fresh=True)).hosts)
        assert {pool.hosts.view.disks[each].holder for each in ("s1-root", "v1")} == {site.two}


@pytest.mark.slow
async def test_a_host_that_was_wrongly_declared_dead_stops_its_guest(site: Site) -> None:
    """Without any word from the controller, once a disk names another holder."""
    await start_idle(site.pool, site.hosts[0], "s1", site.shared)
    site.cut_off()
    await site.pool.declare_dead(site.one)
    await site.pool.fencing.take_over("s1", site.two)
    await until(lambda: trio.to_thread.run_sync(lambda: not domains_of(site.hosts[0])))
    site.reconnect()
    forgetful = site.hosts.pool(MemoryNotes())
    assert (await forgetful.find_server("s1")).home == site.two, "the epoch decides without the notes"


async def test_a_server_is_deleted_while_its_host_is_dead(site: Site) -> None:
    """Its shared volume is free at once, and its local disk goes when the host returns. Mere silence deletes nothing."""
    await site.pool.create_server(idle_spec("s1", site.local), site.one)
    await with_volume(site, "s1")
    await site.pool.create_server(idle_spec("s2", site.shared), site.two)
    site.cut_off()
    with pytest.raises(Unreachable):
        await site.pool.destroy_server("s1")
    await site.pool.declare_dead(site.one)
    await site.pool.destroy_server("s1")
    await site.pool.attach_disk("s2", "v1")
    assert await site.hosts.pool().find_server("s1") is None
    site.reconnect()
    view = (await site.tidied()).hosts.view
    assert (site.records(0), view.disks["v1"].attached_to) == ([], "s2")
    assert [disk for sr in view.hosts[site.one].report.srs for disk in sr.disks if disk.server_id == "s1"] == []


async def test_a_shared_volume_leaves_a_stranded_server(site: Site) -> None:
    """The server starts without it when its host returns."""
    await site.pool.create_server(idle_spec("s1", site.local), site.one)
    await with_volume(site, "s1")
    site.cut_off()
    await site.pool.declare_dead(site.one)
    await site.pool.detach_disk("s1", "v1")
    await site.pool.delete_disk("v1")
    site.reconnect()
    vm = await (await site.tidied()).power("s1", PowerAction.START, site.one)
    assert [disk.disk_id for disk in vm.disks] == ["s1-root"]


async def test_a_host_that_leaves_with_a_server_stays_known(site: Site) -> None:
    """Also to a restarted controller, until the server has another home."""
    await site.pool.create_server(idle_spec("s1", site.shared), site.one)
    del site.hosts.members[0]
    pool = site.hosts.pool()
    assert [host.live for host in (await pool.inventory()).hosts] == [False, True]
    await pool.declare_dead(site.one)
    await pool.fencing.take_over("s1", site.two)
    assert [host.uuid for host in (await pool.inventory()).hosts] == [site.two]


class Crash(BaseException):
    """The controller dies."""


def crashing(function: Callable[..., Awaitable[Any]], chance: random.Random) -> Callable[..., Awaitable[Any]]:
    """The function, with a crash before or after it now and then."""

    async def step(*arguments: Any) -> Any:
        if chance.random() < 0.2:
            raise Crash
        answer = await function(*arguments)
        if chance.random() < 0.2:
            raise Crash
        return answer

    return step


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_histories_with_crashes_leave_one_home(site: Site, seed: int) -> None:
    """Controllers die at any step, notes go back in time, and the host returns at any moment.

    No disk is lost unless its server was deleted, and in the end the server has one home, which holds all its disks.
    """
    chance, notes = random.Random(seed), site.hosts.notes
    await site.pool.create_server(idle_spec("s1", site.shared), site.one)
    await with_volume(site, "s1")
    earlier, is_deleted = dict(notes.values), False
    for _ in range(5):
        pool, verb = site.hosts.pool(), chance.choice(["take over"] * 4 + ["return", "return", "restore", "delete"])
        pool.hosts.call, pool.hosts.note_missed = (
            crashing(f, chance) for f in (pool.hosts.call, pool.hosts.note_missed)
        )
        (site.reconnect if verb == "return" else site.cut_off)()
        with suppress(Crash, HypervisorError):
            if verb == "restore":
                notes.values = dict(earlier)
            elif verb == "return":
                await pool.inventory()
                await pool.fencing.tidy()
            else:
                await pool.declare_dead(site.one)
                is_deleted |= verb == "delete"
                await (pool.destroy_server("s1") if verb == "delete" else pool.fencing.take_over("s1", site.two))
    site.reconnect()
    pool = await site.tidied()
    if is_deleted:
        await pool.destroy_server("s1")
    view = await pool.hosts.refresh_all()
    home = "" if is_deleted else view.vms["s1"].host
    assert site.records(0) + site.records(1) == ["s1"] * (not is_deleted)
    assert view.disks["v1"].holder == home
    assert [disk.holder for disk in view.copies if disk.server_id == "s1"] == [home] * (not is_deleted)


async def test_a_machine_that_refuses_the_connection_is_there() -> None:
    """Its agent is down, and its kernel answers."""
    with trio.socket.socket() as closed:
        await closed.bind(("127.0.0.1", 0))
        assert await machine_answers(f"127.0.0.1:{closed.getsockname()[1]}")
