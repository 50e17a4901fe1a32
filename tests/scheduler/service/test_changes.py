"""Resize, rename, labels, rebuild and rescue, through the service and the driver down to simulated pools."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from scheduler.claims.sums import wrong_sums
from scheduler.drivers.capabilities import backup_verbs
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot import keys
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.servers.labels import Labels
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.records.types import Firmware, ServerState
from scheduler.requests import images, projects, server_changes, servers, volumes
from scheduler.requests.base import Request
from scheduler.requests.hosts import DrainZone
from scheduler.tasks import machine
from scheduler.tasks.tools import Job, Outcome
from scheduler.xensim.model.firmware import BOOT_DISK
from tests.scheduler.images.samples import ISO
from tests.scheduler.served import IMAGE, ServedCloud, served_cloud
from tests.scheduler.xen.simulated import MIB
from tests.scheduler.xen.test_crashes import Death, Reaper
from tests.support.sizes import FULL_SIZE
from tests.support.task_actions import ACTIONS

pytestmark = pytest.mark.slow

WEB = ("web", "demo")
ALPINE = b"another system".ljust(MIB, b"-")
KEY, OTHER_KEY = (keys.generate(name)[0].line for name in ("ann", "bob"))
DEVICES = {"0": "web root", "1": "web config drive"}


@pytest.fixture
async def cloud(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ServedCloud]:
    """With the running server `web`, the flavor `big` and the image `alpine`."""
    monkeypatch.setattr(machine, "BACKOFF_FIRST_S", 0.0)
    async with served_cloud(tmp_path) as made:
        await made.ask(images.CreateFlavor("big", 512, 3, 16 * MIB))
        await made.add_image("alpine", ALPINE)
        await made.create("web", first_boot=FirstBoot(public_keys=(KEY,), user_data=b"#!/bin/sh\nset-up-web\n"))
        yield made


async def refusal(cloud: ServedCloud, request: Request[Any], words: str) -> ErrorKind:
    """How a request is refused, with these words."""
    with pytest.raises(ServiceError, match=words) as refused:
        await cloud.ask(request)
    return refused.value.kind


async def size_of(cloud: ServedCloud, name: str = "web") -> tuple[int, int, int]:
    """MiB of memory, vCPUs and MiB of disk of a running server, on which record, claim and pool agree."""
    record, (vm,), (root,) = (
        (await cloud.server(name)).record,
        cloud.rows("VM", name),
        cloud.rows("VDI", f"{name} root"),
    )
    (claim,) = cloud.controller.tools.claims.of(record.id)
    assert (record.state, vm["power_state"]) == (ServerState.ACTIVE, "Running")
    assert record.vcpus == vm["VCPUs_max"] == vm["VCPUs_at_startup"] == claim.host.vcpus
    assert record.memory_mib * MIB == vm["memory_static_max"]
    assert claim.host.memory_mib == memory_claim_mib(record.memory_mib, record.vcpus)
    assert record.disk_bytes == root["virtual_size"] == claim.disks[0].size_bytes
    assert wrong_sums(cloud.controller.tools.database.engine) == await cloud.differences() == []
    return record.memory_mib, record.vcpus, record.disk_bytes // MIB


async def test_size_and_name_change_and_survive_a_revert(cloud: ServedCloud) -> None:
    """Memory and vCPUs go up and down, the disk only grows, and an older snapshot brings back only its data."""
    await cloud.do(servers.SnapshotServer(*WEB, "before"))
    await cloud.do(server_changes.ResizeServer(*WEB, "big"))
    assert await size_of(cloud) == (512, 3, 16)
    await cloud.do(server_changes.RenameServer(*WEB, "shop"))
    await cloud.do(servers.RevertServer("shop", "demo", "before"))
    assert await size_of(cloud, "shop") == (512, 3, 16)
    await cloud.do(server_changes.ResizeServer("shop", "demo", "small", 20 * MIB))
    assert await size_of(cloud, "shop") == (256, 1, 20)
    assert cloud.disk("shop root").startswith(IMAGE)


async def test_a_resize_that_fails_changes_nothing(cloud: ServedCloud) -> None:
    """Whether size, quota, capacity, guest or storage is in the way, the server runs on at its old size."""
    await cloud.ask(images.CreateFlavor("vast", 1 << 20, 1, MIB))
    assert await refusal(cloud, server_changes.ResizeServer(*WEB, "", MIB), "cannot shrink") is ErrorKind.INVALID
    assert await refusal(cloud, server_changes.ResizeServer(*WEB, "vast"), "no other host") is ErrorKind.CAPACITY
    for method, error in (
        ("VM.clean_shutdown", ["VM_OLD_PV_DRIVERS", "vm", "1", "0"]),
        ("VDI.resize", ["SR_FULL", "2", "1"]),
    ):
        cloud.sim.fault(method, error=error)
        assert (await cloud.attempt(server_changes.ResizeServer(*WEB, "big"))).error
        assert await size_of(cloud) == (256, 1, 8)
        cloud.sim.pool().faults.cancel()
    await cloud.ask(projects.SetQuota("demo", vcpus=2))
    assert await refusal(cloud, server_changes.ResizeServer(*WEB, "big"), "quota") is ErrorKind.QUOTA


async def test_a_server_moves_to_where_its_new_size_fits(cloud: ServedCloud) -> None:
    """Within its zone."""
    most_mib = cloud.controller.chooser.hosts()[0].memory_mib * 6 // 10
    await cloud.ask(images.CreateFlavor("most", most_mib, 1, MIB))
    await cloud.create("neighbour", flavor="most", same_host_as=["web"])
    await cloud.do(server_changes.ResizeServer(*WEB, "most"))
    web, neighbour = await cloud.server("web"), await cloud.server("neighbour")
    assert (web.zone == neighbour.zone, web.host == neighbour.host) == (True, False)
    assert await size_of(cloud) == (most_mib, 1, 8)
    assert await refusal(cloud, server_changes.RenameServer(*WEB, "neighbour"), "already") is ErrorKind.CONFLICT


async def test_labels_are_changed_as_a_whole_or_not_at_all(cloud: ServedCloud) -> None:
    """Tags select servers, and a request over a limit changes nothing."""
    await cloud.ask(servers.SetServer(*WEB, labels=Labels(("prod", "old"), {"owner": "zoë", "x": ""})))
    await cloud.ask(servers.SetServer(*WEB, labels=Labels(remove_tags=("old",), remove_keys=("x",))))
    for bad in (Labels(("a,b",)), Labels(tuple(map(str, range(50)))), Labels(metadata={"k": "v" * 256})):
        assert await refusal(cloud, servers.SetServer(*WEB, "never", labels=bad), "tag|key") is ErrorKind.INVALID
    (found,) = await cloud.ask(servers.ListServers(tags=("prod",)))
    assert (found.record.metadata, found.record.restart.value) == ({"owner": "zoë"}, "after-failure")
    assert await cloud.ask(servers.ListServers(tags=("prod", "old"))) == ()


async def test_a_rebuild_replaces_only_the_root_disk(cloud: ServedCloud) -> None:
    """VM, volume and user data stay, keys are replaced if given, and one that fails changes neither disk nor keys."""
    await cloud.do(volumes.CreateVolume("data", "demo", 2 * MIB, near="web", image="debian"))
    await cloud.do(volumes.AttachVolume("data", "demo", "web"))
    before, bob = (await cloud.server("web")).record, FirstBoot(public_keys=(OTHER_KEY,))
    cloud.sim.fault("VDI.create", error=["SR_FULL", "2", "1"], count=2)
    assert (await cloud.attempt(server_changes.RebuildServer(*WEB, "alpine", bob))).error
    assert cloud.disk("web root").startswith(IMAGE)
    await cloud.do(server_changes.RebuildServer(*WEB, "alpine"))
    assert KEY.split()[1].encode() in cloud.disk("web config drive")
    await cloud.do(server_changes.RebuildServer(*WEB, "", bob, Firmware.UEFI))
    drive, (vm,) = cloud.disk("web config drive"), cloud.rows("VM", "web")
    assert [text.encode() in drive for text in (OTHER_KEY, "set-up-web", KEY, before.id)] == [True, True, False, False]
    assert (vm["uuid"], vm["HVM_boot_params"]["firmware"]) == (before.vm_uuid, "uefi")
    assert (cloud.disk("web root")[:MIB], cloud.disk("data")[:MIB]) == (ALPINE, IMAGE)
    assert cloud.devices("web") == {**DEVICES, "2": "data"}
    assert await size_of(cloud) == (256, 1, 8)
    await cloud.do(servers.SnapshotServer(*WEB, "precious"))
    assert await refusal(cloud, server_changes.RebuildServer(*WEB), "snapshots") is ErrorKind.CONFLICT


async def test_a_rescue_leaves_no_trace(cloud: ServedCloud) -> None:
    """A hung guest boots a disk or CD with its own key and without the server's user data, and then is as before."""
    await cloud.add_image("live", ISO, "iso")
    cloud.sim.fault("VM.clean_shutdown", error=["VM_SHUTDOWN_TIMEOUT", "vm", "1"], count=1)
    server_id = (await cloud.server("web")).record.id

    def seen() -> object:
        told = [text.encode() in cloud.disk("web config drive") for text in (OTHER_KEY, "set-up-web", server_id)]
        return cloud.devices("web"), cloud.rows("VM", "web")[0]["HVM_boot_params"]["order"], told

    for image, devices, order in (
        ("alpine", {"0": "web rescue", "2": "web root"}, "cdn"),
        ("live", {"3": "web CD"}, "dc"),
    ):
        await cloud.do(server_changes.RescueServer(*WEB, image, FirstBoot(public_keys=(OTHER_KEY,))))
        assert seen() == (DEVICES | devices, order, [True, False, False])
        assert await size_of(cloud) == (256, 1, 8)
        assert await refusal(cloud, servers.SnapshotServer(*WEB, "s"), "in rescue") is ErrorKind.CONFLICT
        await cloud.do(server_changes.UnrescueServer(*WEB))
        assert seen() == (DEVICES, "cdn", [False, True, True])
    assert cloud.rows("VDI", "web rescue") == cloud.rows("VDI", "web CD") == []
    assert cloud.disk("web root").startswith(IMAGE)


@pytest.mark.parametrize("calls", range(1, 11) if FULL_SIZE else (2,))
async def test_changes_survive_a_crash(calls: int, cloud: ServedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each stage that alters the VM dies after that many changes to the pool, or after its last, and is done again."""
    reaper = Reaper(monkeypatch)
    for name in ("resize_server", "swap_root", "configure_rebuilt", "enter_rescue", "leave_rescue"):

        async def twice(job: Job, action: Any = ACTIONS[name]) -> Outcome:
            reaper.left = calls
            with contextlib.suppress(Death):
                await action(job)
            reaper.left = None
            return await action(job)

        monkeypatch.setitem(ACTIONS, name, twice)
    await cloud.do(server_changes.ResizeServer(*WEB, "big"))
    await cloud.do(server_changes.RebuildServer(*WEB, "alpine"))
    await cloud.do(server_changes.RescueServer(*WEB, "debian"))
    assert cloud.devices("web") == {**DEVICES, "0": "web rescue", "2": "web root"}
    await cloud.do(server_changes.UnrescueServer(*WEB))
    assert (cloud.devices("web"), await size_of(cloud)) == (DEVICES, (512, 3, 16))
    assert cloud.disk("web root").startswith(ALPINE)


async def test_a_rescue_under_uefi_boots_the_rescue_disk(cloud: ServedCloud) -> None:
    """The server's boot entries do not count meanwhile. They are in a backup, and are back afterwards."""
    await cloud.create("efi", firmware=Firmware.UEFI)
    (vm,), database = cloud.rows("VM", "efi"), cloud.sim.pool().database
    nvram = vm["NVRAM"]

    def booted() -> str:
        uuid = database.get("VM_metrics", vm["metrics"])["other_config"][BOOT_DISK]
        return str(database.by_uuid("VDI", uuid)["name_label"])

    await cloud.do(server_changes.RescueServer("efi", "demo", "alpine"))
    assert booted() == "efi rescue"
    verbs = backup_verbs(cloud.controller.tools.pools.hypervisor("p1"))
    assert (await verbs.boot_settings((await cloud.server("efi")).record.id))["NVRAM"] == nvram
    await cloud.do(server_changes.UnrescueServer("efi", "demo"))
    assert (booted(), vm["NVRAM"]) == ("efi root", nvram)


async def test_a_drain_leaves_a_rescue_system_its_cd(cloud: ServedCloud) -> None:
    """The server stays, and the drain says why."""
    await cloud.add_image("live", ISO, "iso")
    await cloud.create("sick")
    await cloud.do(server_changes.RescueServer("sick", "demo", "live"))
    assert "unrescue" in (await cloud.attempt(DrainZone("z1"))).error
    assert "sick CD" in cloud.devices("sick").values()
    assert await cloud.differences() == []
