"""Guests that lose their majority, their room, their process or their power, on real hosts."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest
import trio

from scheduler.drivers.hypervisor import NextHost, NextSr, PowerAction, PowerState, Refused, TryAgain
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.stalls import Ending, StallReason
from scheduler.libvirt.calls.servers import Power
from scheduler.libvirt.calls.takeover import TakeOver
from scheduler.records.types import ServerState
from scheduler.requests import servers
from tests.scheduler.libvirt.idle import booted, boots_of, domains_of, start_idle, until
from tests.scheduler.libvirt.test_cloud import libvirt_cloud
from tests.scheduler.libvirt.test_ring_guests import DOMAIN, Site
from tests.scheduler.libvirt.test_ring_guests import site as site
from tests.support.hosts import TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    """Each has its disks on a file system of its own."""
    made = TestHosts(3, ring=True)
    folders = [host.folder / "disks" for host in made.hosts]
    for folder in folders:
        folder.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8G,mode=755", "disks", folder], check=True)
    with made:
        try:
            trio.run(made.configure_ring)
            yield made
        finally:
            subprocess.run(["umount", "--lazy", *folders], check=True)


@contextmanager
def cut_off(host: TestHost) -> Iterator[None]:
    """The test still reaches its agent."""
    host.run("ip", "link", "set", "eth0", "down")
    try:
        yield
    finally:
        host.run("ip", "link", "set", "eth0", "up")


@contextmanager
def full(*hosts: TestHost) -> Iterator[None]:
    folders = [host.folder / "disks" for host in hosts]
    try:
        for folder in folders:
            subprocess.run(["mount", "-o", "remount,size=32M", folder], check=True)
            with suppress(OSError):
                (folder / ".filler").write_bytes(bytes(32 << 20))
        yield
    finally:
        for folder in folders:
            (folder / ".filler").unlink()
            subprocess.run(["mount", "-o", "remount,size=8G", folder], check=True)


def kill_qemu(host: TestHost, server_id: str, signal: str = "KILL") -> None:
    host.run("sh", "-c", f"kill -{signal} $(cat /run/libvirt/qemu/ringstead-{server_id}.pid)")


async def reports(site: Site, reason: StallReason | None, ending: Ending = Ending.UNKNOWN) -> str:
    """Wait until the first host says so of its server. Returns the stall's text."""
    found = []

    async def is_reported() -> bool:
        await trio.sleep(0.2)
        found[:] = (await site.pool.hosts.refresh(site.uuids[:1])).hosts[site.uuids[0]].report.vms
        return (found[0].stall and found[0].stall.reason, found[0].ending) == (reason, ending)

    await until(is_reported)
    return found[0].stall.text if reason else ""


async def take_over(site: Site) -> None:
    vm = replace(site.pool.hosts.view.vms["s1"].vm, epoch=1)
    await site.hosts[1].agent.call(TakeOver(vm, (site.uuids[0],), ring_disks=(("s1-root", site.uuids[0], 0),)))


@pytest.mark.parametrize("guest", ["idle", pytest.param("writing", marks=full_size_only)])
async def test_a_guest_is_paused_without_a_majority_and_resumes_with_it(site: Site, guest: str) -> None:
    """It counts as running, QEMU's monitor stays free, and a new agent ends the pause."""
    host = site.hosts[0]
    await (start_idle(site.pool, host, "s1", RING_SR) if guest == "idle" else site.start())
    domain_id = host.virsh("domid", DOMAIN)
    with cut_off(host):
        began_s = trio.current_time()
        await reports(site, StallReason.NO_MAJORITY)
        print(f"paused after {trio.current_time() - began_s:.1f} s")
        assert "paused" in host.virsh("qemu-monitor-command", DOMAIN, "--hmp", "info status")
        host.kill_agent()
        host.start_agent()
        await reports(site, StallReason.NO_MAJORITY)
        assert await site.power() is PowerState.RUNNING
    await reports(site, None)
    assert (host.virsh("domstate", DOMAIN), host.virsh("domid", DOMAIN)) == ("running", domain_id)
    if guest == "writing":
        await site.writes(host)
        await site.await_ring()
        await site.has_every_write()


@full_size_only
async def test_a_paused_guest_that_was_taken_over_never_runs_again(site: Site) -> None:
    """Its host destroys it when the cut ends, and refuses to start it."""
    host = site.hosts[0]
    await start_idle(site.pool, host, "s1", RING_SR)
    with cut_off(host):
        await reports(site, StallReason.NO_MAJORITY)
        watch = [*host.local.virsh(), "event", DOMAIN, "lifecycle", "--timeout", "60"]
        next_event = await trio.lowlevel.open_process(watch, stdout=subprocess.PIPE)
        await take_over(site)
        assert domains_of(host) == [DOMAIN]
    await next_event.wait()
    async with next_event.stdout as output:
        assert {b"Shutdown", b"Stopped"} & {*(await output.receive_some()).split()}
    await site.await_ring()
    assert "another host has disk" in await reports(site, StallReason.NO_STORAGE, Ending.FAILURE)
    with pytest.raises(Refused, match="belongs to another host"):
        await host.agent.call(Power("s1", PowerAction.START, 0))


@full_size_only
async def test_a_users_pause_outlasts_a_cut(site: Site) -> None:
    """The user cannot end it meanwhile."""
    host = site.hosts[0]
    await start_idle(site.pool, host, "s1", RING_SR)
    await site.pool.power("s1", PowerAction.PAUSE)
    with cut_off(host), pytest.raises(NextSr):
        await site.pool.power("s1", PowerAction.UNPAUSE)
    await site.await_ring()
    assert await site.power() is PowerState.PAUSED


@pytest.mark.parametrize("storage", ["host-1-local", pytest.param("ring", marks=full_size_only)])
async def test_a_guest_on_full_storage_says_so_and_resumes(site: Site, storage: str) -> None:
    """It sees no error, and loses no write."""
    await site.start(RING_SR if storage == "ring" else site.local[0])
    with full(*site.hosts.hosts[:2]):
        assert f"storage {storage} is full" in await reports(site, StallReason.STORAGE_FULL)
        assert await site.power() is PowerState.RUNNING
    await reports(site, None)
    await site.writes(site.hosts[0])
    await site.has_every_write()


async def test_a_host_tells_a_crash_from_a_shutdown(site: Site) -> None:
    """A signal is a crash, also while the agent is away. The second one in a row delays the start."""
    host = site.hosts[0]
    await start_idle(site.pool, host, "s1")
    host.virsh("shutdown", DOMAIN)
    await reports(site, None, Ending.ORDERLY)
    await site.pool.power("s1", PowerAction.START)
    kill_qemu(host, "s1", "TERM")
    await reports(site, None, Ending.FAILURE)
    await site.pool.power("s1", PowerAction.START)
    await reports(site, None)
    host.kill_agent()
    kill_qemu(host, "s1")
    host.start_agent()
    assert "2 times in a row" in await reports(site, StallReason.CRASH_LOOP, Ending.FAILURE)


async def test_a_guest_that_is_shut_down_with_its_host_returns(site: Site) -> None:
    """It waits while libvirt-guests lists it. A list from an earlier boot means nothing."""
    host = site.hosts[0]
    await start_idle(site.pool, host, "s1")
    listed = host.local.folder / "lib/libvirt/libvirt-guests"
    listed.write_text(f"default {host.virsh('domuuid', DOMAIN)}\n")
    host.virsh("shutdown", DOMAIN)
    await reports(site, StallReason.HOST_SHUTDOWN, Ending.FAILURE)
    with pytest.raises(NextHost, match="is shutting down"):
        await site.pool.power("s1", PowerAction.START)
    os.utime(listed, (0, 0))
    await reports(site, None, Ending.FAILURE)
    await site.pool.power("s1", PowerAction.START)
    host.virsh("destroy", DOMAIN)
    await reports(site, None, Ending.ORDERLY)


async def test_a_start_is_repeated_if_only_qemu_misses_the_ring(site: Site) -> None:
    """A refusal would leave the server off for good."""
    await site.start()
    await site.pool.power("s1", PowerAction.CUT)
    socket = site.hosts[0].folder / "ring-nbd.sock"
    away = socket.rename(socket.with_name("away"))
    try:
        with pytest.raises(TryAgain, match="cannot open a disk on the ring: Failed to connect"):
            await site.pool.power("s1", PowerAction.START)
    finally:
        away.rename(socket)
    await site.pool.power("s1", PowerAction.START)


@full_size_only
async def test_a_server_starts_with_two_of_three_hosts_after_a_power_cut(site: Site) -> None:
    """Its host alone says what it waits for."""
    await site.start()
    for host in site.hosts.hosts:
        host.power_cut()
    site.hosts[0].power_on()
    assert "too few copies" in await reports(site, StallReason.NO_STORAGE, Ending.FAILURE)
    site.hosts[2].power_on()
    await reports(site, None, Ending.FAILURE)
    await site.pool.power("s1", PowerAction.START)
    await site.writes(site.hosts[0])
    site.hosts[1].power_on()


async def shows(cloud, name: str, state: ServerState, reason: StallReason | None = None) -> None:
    async def is_shown() -> bool:
        await trio.sleep(0.2)
        found = await cloud.server(name)
        return (found.record.state, found.stall and found.stall.reason, found.task) == (state, reason, None)

    await until(is_shown)


@full_size_only
async def test_the_controller_restarts_crashed_guests_and_waits_for_storage(tmp_path) -> None:
    """Not with `never`, and not after a shutdown. A server that waits can be stopped."""
    with TestHosts(1) as alone:
        host = alone[0]
        async with libvirt_cloud(alone, tmp_path, lambda *question: True) as cloud:
            ids = {}
            for name in ("web", "never", "done", "stopped"):
                await cloud.create(name)
                ids[name] = (await cloud.server(name)).record.id
                await booted(host, ids[name])
            await cloud.ask(servers.SetServer("never", "demo", "never"))
            kill_qemu(host, ids["never"])
            host.virsh("shutdown", f"ringstead-{ids['done']}")
            for count, reason in ((2, None), (3, StallReason.CRASH_LOOP)):
                kill_qemu(host, ids["web"])
                await shows(cloud, "web", ServerState.ACTIVE, reason)
                await booted(host, ids["web"], count)
                await shows(cloud, "web", ServerState.ACTIVE)

            host.power_cut()
            disks = host.folder / "disks"
            unmounted = disks.rename(host.folder / "unmounted")
            disks.mkdir()
            await trio.to_thread.run_sync(host.power_on)
            await shows(cloud, "web", ServerState.ACTIVE, StallReason.NO_STORAGE)
            await cloud.do(servers.SwitchServer("stopped", "demo", PowerAction.SHUT_DOWN))
            unmounted.replace(disks)
            await booted(host, ids["web"], 4)
            await shows(cloud, "web", ServerState.ACTIVE)
            for name in ("never", "done", "stopped"):
                await shows(cloud, name, ServerState.STOPPED)
                assert boots_of(host, ids[name]) == 1
