"""The stage that writes a machine's disks: it checks them against the fresh inventory, gives the order, and follows it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import Erase, Inventory, Order, WriteImage
from scheduler.metal import installers
from scheduler.metal.config_drive import ROOM_BYTES, open_drives
from scheduler.metal.disks import Consent, check_still_empty
from scheduler.metal.join_plan import JoinPlanner
from scheduler.metal.last_copies import unreported_owners
from scheduler.metal.machines import node_of, record_inventory
from scheduler.metal.tasks import marks
from scheduler.metal.tasks.work import POLL_S, SILENT_S_MAX, MachineStage, Silence, action
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, NodeSetup
from scheduler.records.types import Firmware, ImageRecord, ImageState, ServerRecord, Transfer, VolumeRecord
from scheduler.tasks.tools import Outcome
from scheduler.transactions.operations import WrongStateForThis

IMPORT_S_MAX: Final = 7200.0


def check_image(image: ImageRecord, inventory: Inventory | None) -> None:
    """Raises RequestError and WrongStateForThis. The installer also looks at the image's partitions and boot code."""
    is_coming = image.transfer in (Transfer.SAVING, Transfer.IMPORTING) or image.state is ImageState.SAVING
    if image.state is not ImageState.READY and not is_coming:
        raise WrongStateForThis(f"image {image.name} cannot be used: {image.fault or 'it has no file yet'}")
    if image.format == "iso" or image.template:
        raise RequestError(f"image {image.name} is an ISO or a template; deploy a cloud image of one disk")
    if inventory and inventory.firmware == "bios" and image.firmware in (Firmware.UEFI, Firmware.SECURE_BOOT):
        raise RequestError(
            f"image {image.name} boots only with UEFI, and the machine has started with a BIOS; change either"
        )


async def _image(work: MachineStage) -> ImageRecord:
    return await work.job.tools.database.look_up(lambda each: store.get(each, ImageRecord, work.data.image))


@action
async def await_image(work: MachineStage) -> Outcome:
    with trio.move_on_after(IMPORT_S_MAX):
        while (image := await _image(work)).state is not ImageState.READY:
            check_image(image, None)
            await trio.sleep(POLL_S)
        check_image(image, work.machine.hardware.inventory)
        return Outcome()
    raise WrongStateForThis(f"its image did not arrive within {IMPORT_S_MAX / 3600:.0f} hours")


async def _consent(work: MachineStage) -> Consent:
    nodes = await work.site.nodes()
    if node := node_of(work.machine, nodes):
        raise WrongStateForThis(f"it is node {node.name}; let that leave the cluster first")
    return Consent.of(work.machine, nodes, work.data.erase_devices)


@action
async def write_image(work: MachineStage) -> Outcome:
    async def order(inventory: Inventory) -> Order:
        check_image(image := await _image(work), inventory)
        disk = (await _consent(work)).approve(inventory, work.data.disks[0], image.disk_bytes + ROOM_BYTES)
        drives = open_drives(work.secrets, work.data.drives)
        write = WriteImage(disk, work.site.download(image), image.format, image.disk_bytes, drives)
        return Order(work.order_id("write"), write_image=write)

    return await _carry_out(work, order)


@action
async def erase_disks(work: MachineStage) -> Outcome:
    async def order(inventory: Inventory) -> Order:
        consent = await _consent(work)
        disks = tuple(consent.approve(inventory, serial) for serial in work.data.disks)
        return Order(work.order_id("write"), erase=Erase(disks, work.data.is_quick))

    return await _carry_out(work, order)


@action
async def install_node(work: MachineStage) -> Outcome:
    async def order(inventory: Inventory) -> Order:
        setup = work.data.setup or NodeSetup()
        nodes, service = await work.site.nodes(), await work.site.boot_service()
        planner = JoinPlanner(work.machine, inventory, nodes, service, work.data.erase_devices, setup.replaces)
        if (own := planner.own) and own.is_up:
            raise WrongStateForThis(
                f"node {own.name} is running, so this installer is on another machine; check its BMC"
            )
        install, systems = planner.order(setup), planner.old_systems(setup)
        if own and own.is_host and systems and (reason := await _why_last_copies(work, own.name)):
            raise WrongStateForThis(
                f"disk {systems[0]} may have the last copy of a server's disk: {reason}; "
                "follow `ringstead status`, or use another disk"
            )
        return Order(work.order_id("write"), install_node=install)

    return await _carry_out(work, order)


async def _why_last_copies(work: MachineStage, node: str) -> str:
    """Say why a host that is down may have the last copy of a disk on the ring. Empty if it has not."""
    if reason := await work.site.why_last_copies(node):
        return reason
    tools = work.job.tools
    claims = await tools.database.block(lambda: list(tools.claims.all()))
    inventories = [link.inventory for link in tools.pools.links.values() if link.inventory is not None]
    if not (owners := unreported_owners(claims, inventories)):
        return ""

    def title(connection: Connection) -> str:
        if server := store.find(connection, ServerRecord, owners[0]):
            return f"server {server.name}"
        volume = store.find(connection, VolumeRecord, owners[0])
        return f"volume {volume.name if volume else owners[0]}"

    return f"no other host has the disk of {await tools.database.look_up(title)} (delete that if it is lost)"


async def _carry_out(work: MachineStage, make: Callable[[Inventory], Awaitable[Order]]) -> Outcome:
    """Raises WrongStateForThis if the order fails, or its installer is lost."""
    installer, order_id, tools = await work.installer(), work.order_id("write"), work.job.tools
    earlier = work.data.earlier
    await marks.claim(work.site, work.machine.id, work.data, installer.id)
    if installer.order_id != order_id:  # a restored database gives it again, and the installer knows its id
        if installer.status.report.order_id != order_id:
            check_still_empty(installer.status.inventory, work.data.empty_disks)
        order, disks = await make(installer.status.inventory), dict.fromkeys((*work.machine.disks, *work.data.disks))
        changes: dict[str, object] = {"disks": tuple(disks), "image_id": work.data.image, "written_by": work.data.nonce}
        if setup := work.data.setup:
            changes["setup"] = replace(
                setup, is_invited=bool(work.data.node and setup.address == earlier.setup.address)
            )
        await work.give(order, work.change(**changes))
    silence = Silence()
    while (report := installer.status.report).order_id != order_id or not report.is_ended:
        if report.order_id == order_id and report.total_bytes:
            work.job.progress(report.done_bytes / report.total_bytes)
        await _check_alive(work, installer, silence)
        await trio.sleep(POLL_S)
        installer = await work.installer()

    def record(connection: Connection) -> None:
        record_inventory(connection, work.machine.id, installer.status.inventory, tools.now_s(), tools.new_id)

    undo = work.change(disks=earlier.disks, image_id=earlier.image_id, setup=earlier.setup, written_by="")
    await work.commit(record, *[undo] * bool(report.error and report.is_untouched))
    if report.error:
        raise WrongStateForThis(report.error)
    return Outcome()


async def _check_alive(work: MachineStage, installer: InstallerRecord, silence: Silence) -> None:
    what = "its installer stopped calling" * (silence.measure(installer) >= SILENT_S_MAX)
    if silence.is_in_doubt():
        if await work.is_off():
            what = "it lost power"
            await work.commit(lambda each: installers.note_ended(each, installer))
        elif any(each.created_s > installer.seen_s for each in (await work.fleet()).claimants.get(work.machine.id, ())):
            what = "it restarted"
    if what:
        raise WrongStateForThis(f"{what} before the disks were finished; repeat the command")
