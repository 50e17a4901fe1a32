"""A controller over three real hosts with disk services: conversions, copies of encrypted disks, and a new master key."""

from __future__ import annotations

import secrets
from collections.abc import Iterator

import pytest

from ringstead.settings.cluster_key import write_private
from ringstead.settings.master_key_file import masters_by_id
from scheduler.drivers.replication import MasterKeyIds
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.ring_upkeep.conversions import Conversions, conversion_progress
from scheduler.requests import images, servers, volumes
from scheduler.requests.ring_upkeep import EncryptServer, EncryptVolume, SetRingUpkeep
from scheduler.requests.server_changes import RebuildServer
from tests.scheduler.libvirt.idle import MIB
from tests.scheduler.libvirt.test_ring_upkeep import Site, running
from tests.support.guest import idle_disk
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.planted import files_with

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]

SECRET = b"a guest's secret"


@pytest.fixture
def machines() -> Iterator[TestHosts]:
    with TestHosts(3, ring=True) as made:
        yield made


async def name_newest_master_key(site: Site) -> str:
    """Put the last key of the hosts' file in force, and return its id once they have it in their configurations."""
    ids = tuple(masters_by_id(site.machines.key_file))

    async def master_keys() -> MasterKeyIds:
        return MasterKeyIds((ids,), ids[-1])

    vars(site.cloud.controller.tools)["master_keys"] = master_keys
    await site.pool.hosts.refresh()
    await until_configured(site, f'"master_id": "{ids[-1]}"')
    return ids[-1]


async def until_configured(site: Site, text: str) -> None:
    """Wait until each disk service has stored a configuration with this text."""
    await site.until(lambda: all(text in (host.folder / "ring" / "config").read_text() for host in site.machines.hosts))


async def until_converted(site: Site, begun: Conversions) -> None:
    assert (bool(begun.set_ids), begun.refusals) == (True, ())
    pools = site.cloud.controller.tools.pools
    await site.until(lambda: not conversion_progress(pools.seen("hosts"), begun.set_ids).left_count)


def plain_disks(site: Site) -> list[str]:
    return sorted(disk.name for disk in site.pool.hosts.view.disks.values() if not disk.has_key)


async def test_converted_disks_and_their_copies_leave_no_plain_text(machines, memory_path) -> None:
    """The setting is off until the end. A new master key then wraps all disks' keys anew."""
    async with running(machines, memory_path) as site:
        cloud = site.cloud
        folders = [host.folder / "disks" / "ring" for host in machines.hosts]
        await name_newest_master_key(site)
        await cloud.add_image("secret", content := SECRET * (4 * MIB // len(SECRET)))
        await cloud.add_image("debian", idle_disk())
        await cloud.ask(images.CreateFlavor("small", 64, 1, 4 * MIB))
        data = await site.volume("data", image="secret")
        await cloud.do(volumes.SnapshotVolume("data", "demo", "before"))
        [before] = (await cloud.ask(volumes.ShowVolume("data"))).snapshots
        await cloud.create("web", storage="ring", zone="", stopped=True)
        assert files_with(SECRET, *folders)
        assert (await cloud.ask(volumes.ShowVolume("data"))).is_encrypted is False

        await until_converted(site, await cloud.ask(EncryptVolume("data", "demo")))
        await until_converted(site, await cloud.ask(EncryptServer("web", "demo")))
        copy = await site.volume("copy", source="data")
        assert (await cloud.ask(volumes.ShowVolume("copy"))).is_encrypted is True
        await site.volume("earlier", snapshot=before.id)
        await cloud.do(volumes.RevertVolume("data", "demo", before.id))
        await cloud.do(RebuildServer("web", "demo", "debian"))
        await cloud.do(servers.CloneServer("web", "demo", NewClone("twin")))
        assert plain_disks(site) == []
        await site.until(lambda: not files_with(SECRET, *folders))

        await site.volume("plain")
        await cloud.ask(SetRingUpkeep(encrypts=True))
        await until_configured(site, '"encrypts": true')
        await site.volume("new", image="secret")
        assert (plain_disks(site), files_with(SECRET, *folders)) == (["plain"], [])

        await until_converted(site, await cloud.ask(EncryptVolume("data", "demo", new_key=True)))
        write_private(machines.key_file.with_name("master.keys"), f"{secrets.token_hex(32)}\n")
        newest = await name_newest_master_key(site)
        await site.until(lambda: site.pool.hosts.view.wrapped_counts.keys() == {newest})
        assert await site.read(data) == await site.read(copy) == content

        [notice] = (await cloud.do(volumes.MoveVolume("copy", "demo", storage="local"))).data.notices
        assert notice.startswith("disk copy loses its encryption")
