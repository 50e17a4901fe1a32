"""The test restore of a server, in simulated XenAPI pools."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import DiskSpec, PowerAction, ServerSpec, TryAgain
from scheduler.errors import ServiceError
from scheduler.lifecycle.backups import boot_test
from scheduler.placement.claim import Batch, Claim, HostShare
from scheduler.records.types import ServerRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests import backups, projects, servers
from scheduler.xensim.model import guest
from tests.scheduler.site import MIB, Site
from tests.scheduler.xen.simulated import Image

pytestmark = pytest.mark.slow

TEST = backups.VerifyBackup("night", "demo", restore=True)


async def left(site: Site) -> list[str]:
    """Test servers and their claims, after a sweep."""
    found = await site.leftovers()
    vms = [vm["name_label"] for vm in site.rows("VM") if vm["name_label"].startswith("test of")]
    return found + vms + [claim.owner for claim in site.tools.claims.all() if claim.owner.startswith("scratch-")]


async def test_a_guest_must_come_up_only_if_it_did_before(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The result names the evidence. The server has no NIC, is booked, needs no quota, and is removed."""
    await site.server("web")
    await site.ask(projects.SetQuota("demo", servers=1))
    await site.backup("night", server="web")
    started, boot = [], guest.boot

    def watched(pool, vm) -> None:
        started.append((len(vm["VIFs"]), sum(claim.host is not None for claim in site.tools.claims.all())))
        boot(pool, vm)

    monkeypatch.setattr(guest, "boot", watched)
    assert "booted without a network, and its guest agent answered" in (await site.do(TEST)).data.notices[0]
    assert started == [(0, 2)]

    monkeypatch.setattr(guest, "boot", lambda pool, vm: None)
    monkeypatch.setattr(boot_test, "BOOT_S_MAX", 0.1)
    monkeypatch.setattr(boot_test, "SILENT_BOOT_S", 0.1)
    assert "no sign of life" in (await site.attempt(TEST)).error
    (backup,) = site.records(BackupRecord)
    assert (backup.state, "sign of life" in backup.test_fault, "booted" in backup.note) == (
        BackupState.AVAILABLE,
        True,
        False,
    )

    await site.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    await site.backup("silent", server="web")
    task = await site.do(backups.VerifyBackup("silent", "demo", restore=True))
    assert ("unknown whether it booted" in task.data.notices[0], await left(site)) == (True, [])


async def test_a_repeated_test_first_removes_what_a_crash_has_left(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The planner and the reconciler leave the server alone while its task is open."""
    await site.server("web")
    await site.backup("night", server="web")
    remove, seen = boot_test.remove, []

    async def die_before_removal(job, *, must: bool = False) -> None:
        if not must and not seen:
            seen.append(await left(site))
            raise TryAgain("the controller has died")
        await remove(job, must=must)

    monkeypatch.setattr(boot_test, "remove", die_before_removal)
    await site.do(TEST)
    assert ("test of night" in seen[0], any("claim" in each or "mark" in each for each in seen[0])) == (True, False)
    assert await left(site) == []


async def test_without_memory_only_the_disks_are_tested(site: Site) -> None:
    """The result says so."""
    await site.server("web")
    await site.backup("night", server="web")
    for host in site.tools.claims.usage()[0]:
        share = HostShare(host.limit.host_id, host.limit.memory_mib - host.memory_mib, 1)
        site.tools.claims.commit(Batch(share.host_id, (Claim(share.host_id, "other", share),)))
    assert (await site.do(TEST)).data.notices[0].startswith("test restore: not booted: ")


async def test_the_planner_removes_a_server_whose_task_is_gone(site: Site) -> None:
    """With its disks and its claim, as after a crash and a restore of the database."""
    await site.server("web")
    (web,), pool, lost = site.records(ServerRecord), site.tools.pools.hypervisor("p1"), "scratch-lost-vm"
    sr = next(disk.sr for disk in (await pool.inventory(fresh=True)).disks if disk.disk_id == web.disk_id)
    site.tools.claims.commit(Batch("lost", (Claim(lost, "", HostShare(web.host_id, 300, 1)),)))
    root = DiskSpec("scratch-lost-0", "root", MIB, sr, Image(bytes(MIB)))
    await pool.create_server(ServerSpec(lost, "test of night", 1, 256 * MIB, 1, root), web.host_id)
    await pool.power(lost, PowerAction.START, web.host_id)
    assert await left(site) == []


async def test_a_project_runs_only_a_few_tests_at_a_time(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Backups of deleted servers could otherwise fill all hosts."""
    for name in ("web", "db"):
        await site.server(name)
        await site.backup(name, server=name)
    monkeypatch.setattr("scheduler.lifecycle.backups.operations.TESTS_MAX", 1)
    monkeypatch.setattr(guest, "boot", lambda pool, vm: None)
    await site.ask(backups.VerifyBackup("web", "demo", restore=True))
    with pytest.raises(ServiceError, match="runs 1 test restores already"):
        await site.ask(backups.VerifyBackup("db", "demo", restore=True))
