"""Volumes, their attachments and their backups in stacks."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.records.types import ServerState
from scheduler.requests.backups import ListBackups, ListSchedules, ListVolumeBackups, SetSchedule
from scheduler.requests.storage import SetVolumeType
from scheduler.requests.volumes import CreateVolume, ListVolumes
from tests.scheduler.served import ServedCloud
from tests.scheduler.site import running_site
from tests.scheduler.stacks.types.compute.conftest import delete_all, ref, resource, roll_back, server, template, volume
from tests.support.sizes import full_size_only
from tests.support.stacks import Stacks, running_stacks

pytestmark = pytest.mark.slow


async def test_an_attached_volume_grows_and_never_shrinks(cloud: ServedCloud, stacks: Stacks) -> None:
    """It returns to its server although the pool grows only detached ones. A rollback leaves it large."""

    def version(size: int, **more: Any) -> dict:
        link = resource("Cinder::VolumeAttachment", instance_uuid=ref("x"), volume_id=ref("v"), mountpoint="/dev/vdb")
        return template(
            x=server(name="x", availability_zone="z1"), v=volume(size=size, availability_zone="z1", **more), a=link
        )

    await cloud.ask(SetVolumeType("gold", everywhere=True))
    await stacks.create("s", version(1))
    await stacks.update("s", version(2, name="data", volume_type="gold", metadata={"a": "b"}))
    await stacks.check("s")
    await roll_back(stacks, version(3))
    (found,) = (await cloud.server("x")).volumes
    assert (found.name, found.size_bytes, found.metadata) == ("data", 3 << 30, {"a": "b"})
    assert "can't shrink" in (await stacks.update("s", version(1), rolls_back=False, expect="UPDATE_FAILED")).reason
    await delete_all(stacks, cloud)


@full_size_only
async def test_volumes_without_a_zone_come_to_their_server(cloud: ServedCloud, stacks: Stacks) -> None:
    """Here they start beside the project's oldest volume, in the other zone. Mount points order the attachments."""
    await cloud.do(CreateVolume("oldest", "demo", 8 << 20, zone="z2"))
    volumes = {name: volume(name=name, size=None, image="debian") for name in "abcd"}
    links = {
        name * 2: resource(
            "Cinder::VolumeAttachment", instance_uuid=ref("x"), volume_id=ref(name), mountpoint=f"vd{name}"
        )
        for name in "dc"
    }
    disks = [{"volume_id": ref(name)} for name in "ab"]
    wanted = server(name="x", image=None, availability_zone="z1", block_device_mapping_v2=disks)
    await stacks.create("s", template(x=wanted, **volumes, **links))
    assert [name for _, name in sorted(cloud.devices("x").items()) if name in volumes] == list("abcd")
    assert (await cloud.server("x")).record.state is ServerState.ACTIVE

    again = resource("Cinder::VolumeAttachment", instance_uuid="x", volume_id="d")
    await stacks.create("other", template(a=again), expect="CREATE_FAILED")
    await stacks.delete("other")
    await stacks.check("s")


async def test_backups_by_schedule_and_before_deletion(tmp_path: Path) -> None:
    """A schedule follows its properties, and the policy Snapshot leaves a backup that a volume can start from."""
    async with running_site(tmp_path) as site, running_stacks(site.service) as stacks:
        plan = {"name": "b", "volumes": [ref("v")], "every": "6h", "at": "02:30", "paused": True}
        wanted = template(
            v=volume(size=None, image="debian") | {"deletion_policy": "Snapshot"},
            x=server() | {"deletion_policy": "Snapshot"},
            b={"type": "Ringstead::BackupSchedule", "properties": plan},
        )
        await stacks.create("s", wanted)
        await stacks.check("s")
        await site.ask(SetSchedule("b", "demo", ScheduleSettings(every_s=60)))
        await stacks.update("s", wanted, converge=True)
        assert [(each.record.every_s, each.record.at_s) for each in await site.ask(ListSchedules())] == [(21600, 9000)]
        for hourly in ({"keep_hourly": 24}, {}):
            schedule = {"type": "Ringstead::BackupSchedule", "properties": plan | hourly}
            await stacks.update("s", wanted | {"resources": wanted["resources"] | {"b": schedule}})
            assert [each.record.keep_hourly for each in await site.ask(ListSchedules())] == [
                hourly.get("keep_hourly", 0)
            ]
        await stacks.delete("s")
        assert (len(await site.ask(ListBackups())), await site.ask(ListSchedules())) == (2, ())
        (backup,) = await site.ask(ListVolumeBackups())
        await stacks.create("s", template(v=volume(size=None, backup_id=backup.record.id)))


async def test_retained_and_external_volumes_outlive_their_server(cloud: ServedCloud, stacks: Stacks) -> None:
    """That holds despite delete_on_termination."""
    await cloud.do(CreateVolume("mine", "demo", 8 << 20))
    (mine,) = await cloud.ask(ListVolumes())
    volumes = {"v": volume() | {"deletion_policy": "Retain"}, "w": volume() | {"external_id": mine.record.id}}
    disks = [{"volume_id": ref(name), "delete_on_termination": True} for name in volumes]
    await stacks.create("s", template(x=server(block_device_mapping_v2=disks), **volumes))
    await stacks.delete("s")
    assert len(await cloud.ask(ListVolumes())) == 2


@full_size_only
async def test_a_later_deletion_makes_a_new_backup(tmp_path: Path) -> None:
    """The volume was in use after the deletion that was refused."""
    async with running_site(tmp_path) as site, running_stacks(site.service) as stacks:
        await stacks.create(
            "s", template(v=volume(name="v", size=None, image="debian") | {"deletion_policy": "Snapshot"})
        )
        await stacks.create("user", template(x=server(block_device_mapping_v2=[{"volume_id": "v"}])))
        await stacks.delete("s", "DELETE_FAILED")
        await stacks.delete("user")
        await stacks.delete("s")
        assert len(await site.ask(ListVolumeBackups())) == 2


async def test_a_check_names_a_volume_without_its_disk(cloud: ServedCloud, stacks: Stacks) -> None:
    """It asks the pool at once, and does not wait for the controller's next look."""
    await stacks.create("s", template(v=volume(name="data")))
    await stacks.check("s")
    (found,) = await cloud.ask(ListVolumes())
    await cloud.service.tools.pools.hypervisor(found.record.pool_id).delete_disk(found.record.id)
    assert "no pool has its disk" in (await stacks.check("s", "CHECK_FAILED")).reason
    await delete_all(stacks, cloud)
