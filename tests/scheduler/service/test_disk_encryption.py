"""The setting, the command and the views of disk encryption, on a pool in memory."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import trio

from ringstead.api.core.rights import may
from ringstead.commands.cloud.compute.servers import server
from ringstead.commands.cloud.volume import ring_encrypt
from ringstead.commands.cloud.volume.volumes import volume
from ringstead.processes.control import control_path, serve_control
from ringstead.services.controller.control_api import control_operations
from ringstead.services.controller.figures import ring_families
from scheduler.drivers.replication import CopyState, DiskEncryption
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.ring_upkeep import conversions
from scheduler.lifecycle.ring_upkeep.settings import encrypt_by_default
from scheduler.requests import volumes
from scheduler.requests.ring_upkeep import EncryptAllDisks, EncryptServer, EncryptVolume, ShowConversions
from scheduler.requests.storage import ShowRingHealth
from scheduler.service.service import Caller
from scheduler.service.volume import disk_encryption
from tests.scheduler.ring_copies import change_disk, set_copies, silence
from tests.scheduler.service.test_ring_upkeep import RingPool, ring_cloud
from tests.scheduler.spanning import SpanningCloud
from tests.support.command_line import call

DONE = DiskEncryption("m1")


@dataclass
class Site:
    """The server `web` and the volume `data` are on the ring; the volume `scratch` is local."""

    cloud: SpanningCloud
    driver: RingPool
    run: Callable[[str], Awaitable[str]]
    """Runs `server ...` or `volume ...`, and returns its exit code and all that it prints."""

    def names_with_key(self) -> list[str]:
        return sorted(disk.name for disk in self.cloud.pool.disks.values() if disk.has_key)


@asynccontextmanager
async def running_site(data: Path) -> AsyncIterator[Site]:
    async def run(line: str) -> str:
        noun, *words = line.split()
        command = {"server": server, "volume": volume}[noun]
        done = await trio.to_thread.run_sync(call, command, [*words, "--data", str(data)])
        return f"{done.code} {done.out}{done.error}"

    (data / "run").mkdir()
    async with ring_cloud(3) as (cloud, driver), trio.open_nursery() as nursery:
        await nursery.start(serve_control, control_path(data / "run", "controller"), control_operations(cloud.service))
        await cloud.create("web", storage="ring")
        await cloud.new_volume("data", storage="ring")
        await cloud.new_volume("scratch", storage="local")
        await cloud.poll()
        yield Site(cloud, driver, run)
        nursery.cancel_scope.cancel()


def has_line(text: str, label: str, value: str) -> bool:
    return re.search(rf"^{label} +{re.escape(value)}$", text, re.MULTILINE) is not None


async def test_the_setting_is_on_only_in_new_clouds_and_needs_format_5(tmp_path: Path) -> None:
    """Another setting leaves the default alone, and the operator's choice outranks it."""
    async with running_site(tmp_path) as site:
        tools = site.cloud.controller.tools
        assert has_line(await site.run("volume ring show"), "new disks", "not encrypted")
        await tools.database.transact(encrypt_by_default)
        assert has_line(await site.run("volume ring set --scrub-every 7d"), "new disks", "encrypted")
        assert has_line(await site.run("volume ring set --no-encrypt"), "new disks", "not encrypted")
        vars(tools)["has_format_5"] = lambda: False
        for line in ("set --encrypt", "encrypt data --project demo", "encrypt --all"):
            said = await site.run(f"volume ring {line}")
            assert said == "2 disks can be encrypted only after `ringstead upgrade finish`"
        assert (site.driver.stored.encrypts, site.names_with_key()) == (False, [])


async def test_a_volume_is_shown_as_plain_converting_and_encrypted(tmp_path: Path) -> None:
    """It stays encrypted while all hosts are away."""
    async with running_site(tmp_path) as site:
        cloud = site.cloud

        async def shown() -> tuple[str, str, bool | None]:
            safety = json.loads((await site.run("volume show data --json"))[2:])["safety"]
            assert has_line(await site.run("volume show data"), "encrypted", safety["encrypted_text"])
            return safety["encrypted"], safety["encrypted_text"], (await cloud.volume("data")).is_encrypted

        assert await shown() == ("no", "no", False)
        assert await site.run("volume ring encrypt data --project demo") == "0 1 disk is being encrypted\n"
        await change_disk(cloud, "data", encryption=DiskEncryption("m1", True, 1, 0.409))
        assert await shown() == ("converting", "being encrypted (40% done)", False)
        await change_disk(cloud, "data", encryption=DiskEncryption("m1", False, 2, 0.5))
        assert await shown() == ("yes", "yes, and getting a new key (2 layers left, the next 50% done)", True)
        await change_disk(cloud, "data", encryption=DONE)
        assert await site.run("volume ring encrypt data --project demo") == "0 1 disk is encrypted already\n"
        await silence(cloud, "h1", "h2", "h3")
        assert await shown() == ("yes", "yes", True)
        health = await cloud.ask(ShowRingHealth())
        assert (health.known, health.encrypted_count, health.master_ids) == (False, 1, ("m1",))
        assert re.fullmatch(r"1 encrypted, \d not encrypted", health.encryption_text)
        [family] = (each for each in ring_families(health, "one") if each.name == "ringstead_ring_disks_encryption")
        assert "'yes'" in repr(family)


async def test_a_server_names_what_is_not_encrypted(tmp_path: Path) -> None:
    """That is its local volume, the files on its host, and its backups."""

    async def answer(is_on: bool) -> bool:
        return is_on

    async with running_site(tmp_path) as site:
        cloud = site.cloud
        await cloud.new_volume("near", storage="local", near="web")
        for name in ("data", "near"):
            await cloud.do(volumes.AttachVolume(name, "demo", "web"))
        [vm] = cloud.pool.vms.values()
        cloud.pool.vms[vm.uuid] = replace(vm, plain_files=("TPM state",))
        await cloud.poll()
        assert "not encrypted" not in await site.run("server show web")
        said = await site.run("volume ring encrypt web --server --project demo")
        assert said.startswith("0 ")
        assert said.endswith("note: disk near is not on the ring, and cannot be encrypted\n")
        assert site.names_with_key() == sorted(disk.name for disk in cloud.pool.disks.values() if disk.replication)
        shown = await site.run("server show web")
        assert has_line(shown, "not encrypted", "disk near")
        assert has_line(shown, "not encrypted", "on its host, until it is stopped and started: TPM state")
        assert "data: being encrypted (waiting); near: no" in shown
        for is_on in (False, True):
            vars(cloud.controller.tools)["encrypts_backups"] = partial(answer, is_on)
            for line in ("server show web", "volume show data"):
                assert (
                    has_line(await site.run(line), "not encrypted", "backups, until `ringstead backup encrypt`")
                    is not is_on
                )


async def test_bad_requests_get_one_line(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        said = await site.run("volume ring encrypt scratch --project demo")
        assert said.startswith("2 only disks on the ring can be encrypted, and volume scratch is not there; ")
        assert "\n" not in said
        for words in ("", "data --all", "--all --server"):
            assert "give either a NAME or --all" in await site.run(f"volume ring encrypt {words}")
        site.driver.refusal = "no majority"
        assert await site.run("volume ring encrypt data --project demo") == "1 data: no majority"


async def test_all_disks_are_taken_once_over_several_requests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With --wait the command ends when the last one is converted."""
    monkeypatch.setattr(disk_encryption, "BUDGET_S", 0.0)
    monkeypatch.setattr(conversions, "CALLS_MAX", 1)
    monkeypatch.setattr(ring_encrypt, "POLL_S", 0.0)
    async with running_site(tmp_path) as site:
        site.driver.converts_at_once = True
        said = await site.run("volume ring encrypt --all --new-key --wait")
        ids = sorted(disk.disk_id for disk in site.cloud.pool.disks.values() if disk.replication)
        assert sorted(site.driver.calls) == [("encrypt", disk_id, True) for disk_id in ids]
        assert said.startswith(f"0 {len(ids)} disks are encrypted\nnote: disk scratch is not on the ring")


async def test_a_conversion_is_not_done_while_a_copy_is_away(tmp_path: Path) -> None:
    """That copy may still be plain."""
    async with running_site(tmp_path) as site:
        cloud = site.cloud
        progress = ShowConversions((await cloud.ask(EncryptVolume("data", "demo"))).set_ids)
        await change_disk(cloud, "data", encryption=DiskEncryption("m1", True, 1, 0.25))
        assert (await cloud.ask(progress)).text == "data: 25% done"
        await set_copies(cloud, "h3", CopyState.AWAY)
        await change_disk(cloud, "data", encryption=DONE)
        assert (await cloud.ask(progress)).text == "data: waiting for a copy that is not current"
        await set_copies(cloud, "h3", CopyState.CURRENT)
        assert (await cloud.ask(progress)).left_count == 0


async def test_members_encrypt_only_their_own_disks_and_give_no_new_keys(tmp_path: Path) -> None:
    async with running_site(tmp_path) as site:
        service = site.cloud.world.service(site.cloud.controller, may)
        for caller, request in (
            (Caller("bob", "bob"), EncryptServer("web", "demo")),
            (Caller("ann", "demo"), EncryptVolume("data", "demo", new_key=True)),
            (Caller("ann", "demo"), EncryptAllDisks()),
            (Caller("ann", "demo"), ShowConversions()),
        ):
            with pytest.raises(ServiceError) as refused:
                await service.ask(caller, request)
            assert refused.value.kind is ErrorKind.FORBIDDEN
        await service.ask(Caller("ann", "demo"), EncryptVolume("data", "demo"))
        assert site.names_with_key() == ["data"]


async def test_a_move_off_the_ring_says_that_the_disk_becomes_plain(tmp_path: Path) -> None:
    """It does so at once, or with --wait at the end of its task."""
    async with running_site(tmp_path) as site:
        cloud = site.cloud
        site.driver.converts_at_once = True
        await cloud.create("db", storage="ring")
        await cloud.create("mail", storage="ring")
        await cloud.do(volumes.AttachVolume("data", "demo", "web"))
        await cloud.ask(EncryptAllDisks())
        reason = "loses its encryption, because only disks on the ring have it"
        for line, name in (
            ("volume move data", "data"),
            ("server migrate db", "db root"),
            ("server migrate mail --wait", "mail root"),
        ):
            said = await site.run(f"{line} --storage local --zone z2 --project demo")
            assert said.count(f"note: disk {name} {reason}") == 1, said
        assert has_line(await site.run("server show mail"), "encrypted", "no")
