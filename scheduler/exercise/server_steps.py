"""The steps on a server. Each brings it into the state that it needs, so that one failure does not fail the rest."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import trio

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.capabilities import backup_verbs, console_verbs, disown_verbs, serial_verbs
from scheduler.drivers.changes import change_verbs
from scheduler.drivers.checks import Disowned, check_verbs
from scheduler.drivers.hypervisor import Adoption, Hardware, Migration, PowerAction, PowerState, ServerSpec
from scheduler.exercise.scratch import Content, Mismatch, Problem, Scratch, Skip, expect
from scheduler.records.types import Firmware

CONSOLE_S_MAX: Final = 30.0
VCPU_COUNT_MAX: Final = 2


async def _disk_ids(scratch: Scratch) -> list[str]:
    return [disk.disk_id for disk in (await scratch.vm()).disks]


async def create_server(scratch: Scratch) -> None:
    guest = scratch.guest
    root = scratch.disk("root", guest.image or Content.of("root"), guest.disk_bytes)
    spec = ServerSpec(scratch.server, scratch.id("new"), 1, guest.memory_bytes, 1, root, hardware=guest.hardware)
    await scratch.pool.create_server(spec, scratch.place.host.uuid, scratch.progress)
    expect(await _disk_ids(scratch) == [root.disk_id], "the server does not have its root disk")


async def rename_server(scratch: Scratch) -> None:
    await scratch.pool.set_name(scratch.server, scratch.server)
    expect((await scratch.vm()).name == scratch.server, "the server has its old name")


async def resize_server(scratch: Scratch) -> None:
    size = scratch.guest.memory_bytes_max, min(VCPU_COUNT_MAX, scratch.place.host.vcpu_count)
    await change_verbs(scratch.pool).resize(scratch.server, *size)
    vm = await scratch.vm()
    expect((vm.memory_bytes, vm.vcpu_count) == size, "the server has its old size")


async def rescue_server(scratch: Scratch) -> None:
    """Put a rescue disk and a CD in, and take them out."""
    changes, root, rescue, cd = change_verbs(scratch.pool), scratch.id("root"), scratch.id("rescue"), scratch.id("cd")
    for what in ("rescue", "cd"):
        await changes.make_disk(scratch.server, scratch.disk(what, Content.of(what)), scratch.progress)
    await changes.boot_from(scratch.server, rescue, cd=cd)
    first = (await _disk_ids(scratch))[0]
    await changes.boot_from(scratch.server, root)
    for disk_id in (rescue, cd):
        await changes.remove_disk(scratch.server, disk_id)
    expect(first == rescue, "the rescue disk did not become the first")
    expect(await _disk_ids(scratch) == [root], "the rescue disk is still in the server")


async def write_disk(scratch: Scratch) -> None:
    """Write a config drive."""
    await change_verbs(scratch.pool).write_disk(scratch.server, scratch.disk("drive", Content.of("first")))
    await scratch.expect_content("drive", Content.of("first"))


async def track_changes(scratch: Scratch) -> None:
    """Read changed blocks, as a backup does."""
    pool, backups, content = scratch.pool, backup_verbs(scratch.pool), Content.of("second")
    drive, older, newer = map(scratch.id, ("drive", "older", "newer"))
    if obstacle := await backups.track_changes(drive):
        remedy = "Backups work, but each one reads whole disks. Fix this so that they read only changes."
        raise Problem(obstacle, remedy, fatal=False)
    await pool.snapshot_disk(drive, older, older)
    await backups.drop_data(older)
    before = await _uuid_of(scratch, drive)
    await change_verbs(pool).write_disk(scratch.server, scratch.disk("drive", content))
    if is_new := await _uuid_of(scratch, drive) != before:  # this driver writes a new disk, which has no history
        await backups.track_changes(drive)
        await pool.snapshot_disk(drive, older, older)
        await backups.drop_data(older)
    await pool.snapshot_disk(drive, newer, newer)
    changed = await backups.changed_blocks(older, newer, BLOCK_BYTES)
    expect(not changed if is_new else 0 in changed, "the list of changed blocks is wrong")
    async with backups.open_snapshot(newer) as read:
        expect(
            await read(0, content.size_bytes) == content.data, "the snapshot's content differs from what was written"
        )
    for snapshot in (newer, older):
        await backups.discard(snapshot)


async def _uuid_of(scratch: Scratch, disk_id: str) -> str:
    return next((each.uuid for each in (await scratch.pool.inventory(fresh=True)).disks if each.disk_id == disk_id), "")


async def replace_disk(scratch: Scratch) -> None:
    """Replace a disk, as a rebuild does."""
    changes, content = change_verbs(scratch.pool), Content.of("next")
    await changes.make_disk(scratch.server, scratch.disk("next", content), scratch.progress)
    await changes.replace_disk(scratch.server, scratch.id("drive"), scratch.id("next"))
    await scratch.expect_content("drive", content)
    await changes.remove_disk(scratch.server, scratch.id("drive"))


async def attach_halted(scratch: Scratch) -> None:
    """Attach and detach a volume while it is stopped."""
    await scratch.halt()
    await _attach_and_detach(scratch, plugged=False)


async def attach_running(scratch: Scratch) -> None:
    """Attach and detach a volume while it runs."""
    await scratch.boot()
    await _attach_and_detach(scratch, plugged=True)


async def _attach_and_detach(scratch: Scratch, *, plugged: bool) -> None:
    volume = scratch.id("volume")
    attached = await scratch.pool.attach_disk(scratch.server, volume)
    await scratch.pool.detach_disk(scratch.server, volume)
    expect(attached.plugged is plugged, "the volume was not plugged in" if plugged else "the volume was plugged in")
    expect(volume not in await _disk_ids(scratch), "the volume is still in the server")


async def start_server(scratch: Scratch) -> None:
    vm = await scratch.power(PowerAction.START, PowerState.RUNNING)
    expect(vm.host == scratch.place.host.uuid, "the server runs on the wrong host")


async def open_console(scratch: Scratch) -> None:
    """Open its screen, and its serial console and log where the pool has them."""
    await scratch.start()
    expect(await scratch.pool.console_url(scratch.server), "the server has no console")
    greeting = b""
    async with await console_verbs(scratch.pool).connect(scratch.server) as stream:
        with trio.move_on_after(CONSOLE_S_MAX):
            while len(greeting) < 4 and (piece := await stream.receive_some(4)):
                greeting += piece
    expect(greeting.startswith(b"RFB "), "the console sends no VNC handshake")
    if (ports := serial_verbs(scratch.pool)) is not None:
        await (await ports.connect(scratch.server)).aclose()
        await ports.log(scratch.server)


async def pause_server(scratch: Scratch) -> None:
    await scratch.start()
    await scratch.power(PowerAction.PAUSE, PowerState.PAUSED)
    await scratch.power(PowerAction.UNPAUSE, PowerState.RUNNING)


async def reset_server(scratch: Scratch) -> None:
    await scratch.start()
    await scratch.power(PowerAction.RESET, PowerState.RUNNING)


async def await_tools(scratch: Scratch) -> str:
    """Wait for the guest tools."""
    return f"version {await scratch.boot()}"


async def suspend_server(scratch: Scratch) -> None:
    await scratch.make_movable()
    await scratch.power(PowerAction.SUSPEND, PowerState.SUSPENDED)
    await scratch.power(PowerAction.RESUME, PowerState.RUNNING)


async def reboot_server(scratch: Scratch) -> None:
    await scratch.boot()
    await scratch.power(PowerAction.REBOOT, PowerState.RUNNING)


async def shut_down(scratch: Scratch) -> None:
    await scratch.boot()
    await scratch.power(PowerAction.SHUT_DOWN, PowerState.HALTED)


async def move_live(scratch: Scratch) -> str:
    """Move it to another host and back while it runs."""
    place, other = scratch.place, scratch.other
    if other is None or other.host.uuid not in place.sr.hosts - {place.host.uuid}:
        raise Skip("no second host with room reaches the SR")
    await scratch.make_movable()
    for host in (other.host, place.host):
        await scratch.pool.migrate(scratch.server, Migration(host.uuid), scratch.progress)
        expect((await scratch.vm()).host == host.uuid, f"the server is not on host {host.name}")
    return f"to host {other.host.name}"


async def move_disks_live(scratch: Scratch) -> str:
    """Move it with its disk while it runs."""
    return await _move_with_disks(scratch, live=True)


async def move_disks_halted(scratch: Scratch) -> str:
    """Move it with its disk while it is stopped."""
    return await _move_with_disks(scratch, live=False)


async def _move_with_disks(scratch: Scratch, *, live: bool) -> str:
    pool, target = scratch.pool, scratch.other
    if target is None or target.sr.uuid == scratch.place.sr.uuid:
        raise Skip("no second SR has room")
    await (scratch.make_movable() if live else scratch.halt())
    disks = dict.fromkeys(await _disk_ids(scratch), target.sr.uuid)
    ticket = await pool.prepare_receive(target.host.uuid)
    await pool.migrate(scratch.server, Migration(target.host.uuid, disks, ticket=ticket), scratch.progress)
    scratch.other = scratch.place
    scratch.place = target
    now = {disk.disk_id: disk.sr for disk in (await pool.inventory(fresh=True)).disks}
    expect(disks.items() <= now.items(), f"the server's disk is not on SR {target.sr.name}")
    return f"to {target}"


async def snapshot_server(scratch: Scratch) -> None:
    pool, snapshot = scratch.pool, scratch.id("server-snapshot")
    before = await _disk_ids(scratch)
    await pool.snapshot_server(scratch.server, snapshot, snapshot)
    await pool.revert_server(scratch.server, snapshot)
    await pool.delete_server_snapshot(snapshot)
    expect(await _disk_ids(scratch) == before, "the reverted server has other disks than before")
    left = [vm for vm in (await pool.inventory(fresh=True)).vms if vm.snapshot_id == snapshot]
    expect(not left, "the deleted snapshot is still there")


async def delete_server(scratch: Scratch) -> None:
    await scratch.pool.destroy_server(scratch.server)
    inventory = await scratch.pool.inventory(fresh=True)
    owners = {vm.server_id for vm in inventory.vms} | {disk.server_id for disk in inventory.disks}
    expect(scratch.server not in owners, "the server or one of its disks is still there")


async def create_spare(scratch: Scratch) -> str:
    """Create a server from a template, on a volume."""
    pool, template = scratch.pool, check_verbs(scratch.pool).blank_template
    if (await pool.inventory()).templates.count(template) != 1:
        template = ""
    root, spare = scratch.disk("boot"), scratch.id("spare")
    await pool.create_disk(root)
    spec = ServerSpec(spare, spare, 1, scratch.guest.memory_bytes, 1, root, template)
    vm = await pool.create_server(replace(spec, root_is_volume=True), scratch.place.host.uuid)
    expect([disk.disk_id for disk in vm.disks] == [root.disk_id], "the server does not have its volume")
    return f"from {template!r}" if template else "without a template: the pool has no blank one"


async def boot_uefi(scratch: Scratch) -> None:
    """Start it with UEFI, and restore its boot settings."""
    changes, backups, spare = change_verbs(scratch.pool), backup_verbs(scratch.pool), scratch.id("spare")
    before = await backups.boot_settings(spare)
    await changes.check_hardware(Hardware(Firmware.UEFI))
    await changes.set_hardware(spare, Hardware(Firmware.UEFI))
    if await scratch.pool.find_server(scratch.server) is not None:
        await scratch.halt()  # the claim is for one running server
    await scratch.power(PowerAction.START, PowerState.RUNNING, "spare")
    await scratch.power(PowerAction.CUT, PowerState.HALTED, "spare")
    await backups.set_boot_settings(spare, before)
    after = await backups.boot_settings(spare)
    if differing := sorted(name for name in before if after.get(name) != before[name]):
        raise Mismatch(f"these boot settings were not restored: {', '.join(differing)}")


async def adopt_spare(scratch: Scratch) -> None:
    pool, vm = scratch.pool, await scratch.vm("spare")
    it = Disowned(vm.server_id, vm.uuid, vm.disks[0].disk_id, vm.disks[0].disk)
    await scratch.remember(it)
    await disown_verbs(pool).disown(it.server_id, it.vm, [it.disk_id])
    expect(await pool.find_server(it.server_id) is None, "the disowned VM still has its marks")
    await pool.adopt_disk(it.disk, it.disk_id)
    adopted = await pool.adopt_server(Adoption(it.vm, it.server_id, volumes={it.disk: it.disk_id}))
    expect(adopted.server_id == it.server_id, "the adopted VM has no marks")


async def remove_spare(scratch: Scratch) -> None:
    """Remove it, and keep the volume."""
    vm = await scratch.power(PowerAction.CUT, PowerState.HALTED, "spare")
    await scratch.pool.remove_vm(vm.uuid)
    inventory = await scratch.pool.inventory(fresh=True)
    expect(all(each.uuid != vm.uuid for each in inventory.vms), "the VM is still there")
    expect(any(disk.disk_id == scratch.id("boot") for disk in inventory.disks), "the volume was deleted with the VM")
