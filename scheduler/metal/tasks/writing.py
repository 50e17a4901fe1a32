"""The stage that writes a machine's disks: it checks them against the fresh inventory, gives the order, and follows it.

Problem: writing destroys data. The disks and the cluster may have changed since the request, and the stage may be
repeated.

Invariants:
- The task claims the machine's mark before it gives the order. An order that was given already is only followed.
- The disks are recorded as written in the transaction that gives the order. That is undone only if the installer reports
  a failure that has touched nothing.
- A node gets no image and is not erased. A node that is running is not installed again.
- A host's old system is not overwritten while it may have the last copy of a disk on the ring.
- No node's system is written while it would get no join token.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.replication import RING_SR
from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import Erase, Inventory, Order, WriteImage
from scheduler.metal import installers
from scheduler.metal.config_drive import ROOM_BYTES, open_drives
from scheduler.metal.disks import Consent, check_still_empty
from scheduler.metal.join_plan import JoinPlanner
from scheduler.metal.machines import node_of, record_inventory
from scheduler.metal.power import check_may_join
from scheduler.metal.tasks import marks
from scheduler.metal.tasks.stage import POLL_S, SILENT_S_MAX, MachineStage, Silence, action
from scheduler.placement.claim import Claim
from scheduler.placement.copies import MAJORITY
from scheduler.records import store
from scheduler.records.infrastructure.machines import InstallerRecord, NodeSetup
from scheduler.records.types import Firmware, ImageRecord, ImageState, ServerRecord, Transfer, VolumeRecord
from scheduler.tasks.tools import Change, Outcome
from scheduler.transactions.operations import WrongStateForThis

IMPORT_S_MAX: Final = 7200.0


def check_image(image: ImageRecord, inventory: Inventory | None) -> None:
    """Check that an image can be deployed: it is ready or arriving, is a disk, and suits the machine's firmware.

    The installer also looks at its partitions and boot code. Raises RequestError and WrongStateForThis.
    """
    is_coming = image.transfer in (Transfer.SAVING, Transfer.IMPORTING) or image.state is ImageState.SAVING
    if image.state is not ImageState.READY and not is_coming:
        raise WrongStateForThis(f"image {image.name} cannot be used: {image.fault or 'it has no file yet'}")
    if image.format == "iso" or image.template:
        raise RequestError(f"image {image.name} is an ISO or a template; deploy a cloud image of one disk")
    if inventory and inventory.firmware == "bios" and image.firmware in (Firmware.UEFI, Firmware.SECURE_BOOT):
        raise RequestError(
            f"image {image.name} boots only with UEFI, and the machine has started with a BIOS; change either"
        )


async def _image(stage: MachineStage) -> ImageRecord:
    """Read the record of the image that the task deploys."""
    return await stage.job.tools.database.look_up(lambda each: store.get(each, ImageRecord, stage.data.image))


@action
async def await_image(stage: MachineStage) -> Outcome:
    """Wait until the task's image is uploaded or imported, and check that it suits the machine."""
    with trio.move_on_after(IMPORT_S_MAX):
        async for _ in polls(math.inf, POLL_S):
            image = await _image(stage)
            if image.state is ImageState.READY:
                check_image(image, stage.machine.hardware.inventory)
                return Outcome()
            check_image(image, None)
    raise WrongStateForThis(f"its image did not arrive within {IMPORT_S_MAX / 3600:.0f} hours")


async def _consent(stage: MachineStage) -> Consent:
    """Return what a deployment or an erasure may overwrite. Raises WrongStateForThis if the machine is a node."""
    nodes = await stage.services.nodes()
    if node := node_of(stage.machine, nodes):
        raise WrongStateForThis(f"it is node {node.name}; let that leave the cluster first")
    return Consent.of(stage.machine, nodes, stage.data.erase_devices)


@action
async def write_image(stage: MachineStage) -> Outcome:
    """Have the installer write the image and the config drives to the chosen disk, and wait until it has."""

    async def order(inventory: Inventory) -> Order:
        image = await _image(stage)
        check_image(image, inventory)
        consent = await _consent(stage)
        disk = consent.approve(inventory, stage.data.disks[0], image.disk_bytes + ROOM_BYTES)
        drives = open_drives(stage.secrets, stage.data.drives)
        write = WriteImage(disk, stage.services.download(image), image.format, image.disk_bytes, drives)
        return Order(stage.order_id("write"), write_image=write)

    return await _carry_out(stage, order)


@action
async def erase_disks(stage: MachineStage) -> Outcome:
    """Have the installer erase the task's disks, and wait until it has."""

    async def order(inventory: Inventory) -> Order:
        consent = await _consent(stage)
        disks = tuple(consent.approve(inventory, serial) for serial in stage.data.disks)
        return Order(stage.order_id("write"), erase=Erase(disks, stage.data.is_quick))

    return await _carry_out(stage, order)


@action
async def install_node(stage: MachineStage) -> Outcome:
    """Have the installer write a node's system and format its data disks, and wait until it has."""

    async def order(inventory: Inventory) -> Order:
        await check_may_join(stage.services)
        setup = stage.data.setup or NodeSetup()
        nodes = await stage.services.nodes()
        service = await stage.services.boot_service()
        planner = JoinPlanner(stage.machine, inventory, nodes, service, stage.data.erase_devices, setup.replaces)
        own = planner.own
        if own and own.is_up:
            raise WrongStateForThis(
                f"node {own.name} is running, so this installer is on another machine; check its BMC"
            )
        install = planner.order(setup)
        systems = planner.old_systems(setup)
        if own and own.is_host and systems:
            reason = await _why_last_copies(stage, own.name)
            if reason:
                raise WrongStateForThis(
                    f"disk {systems[0]} may have the last copy of a server's disk: {reason}; "
                    "follow `ringstead status`, or use another disk"
                )
        return Order(stage.order_id("write"), install_node=install)

    return await _carry_out(stage, order)


async def _why_last_copies(stage: MachineStage, node: str) -> str:
    """Say why a host that is down may have the last copy of a disk on the ring. Empty if it has not."""
    if reason := await stage.services.why_last_copies(node):
        return reason
    tools = stage.job.tools
    claims = await tools.database.block(lambda: list(tools.claims.all()))
    inventories = [link.inventory for link in tools.pools.links.values() if link.inventory is not None]
    owners = unreported_owners(claims, inventories)
    if not owners:
        return ""

    def title(connection: Connection) -> str:
        if server := store.find(connection, ServerRecord, owners[0]):
            return f"server {server.name}"
        volume = store.find(connection, VolumeRecord, owners[0])
        return f"volume {volume.name if volume else owners[0]}"

    owner = await tools.database.look_up(title)
    return f"no other host has the disk of {owner} (delete that if it is lost)"


def unreported_owners(claims: Iterable[Claim], inventories: Sequence[PoolInventory]) -> list[str]:
    """List the ids of the servers and volumes with a disk on the ring that only a silent host can still have.

    Hosts know a disk only through its copies. If two of its hosts have left the cluster and the third is down, no report
    lists the disk, and the ring looks healthy. But the controller's claims name every disk and its directories. One that
    no host reports is missed, unless it is just being created. Then two of its directories answer.
    """
    reported = {disk.disk_id for each in inventories for disk in each.disks if disk.replication}
    live = {host.uuid for each in inventories for host in each.hosts if host.live}
    answering = {sr.uuid for each in inventories for sr in each.srs if sr.hosts & live}
    owners = set()
    for claim in claims:
        for share in claim.disks:
            is_unreported = share.sr_id == RING_SR and share.disk_id not in reported
            if is_unreported and len(answering.intersection(share.copies)) < MAJORITY:
                owners.add(claim.owner)
    return sorted(owners)


async def _carry_out(stage: MachineStage, make: Callable[[Inventory], Awaitable[Order]]) -> Outcome:
    """Give the installer the order that `make` returns for its inventory, and follow it to its end.

    An order that was given already is only followed. Raises WrongStateForThis if it fails, or its installer is lost.
    """
    installer = await stage.installer()
    order_id = stage.order_id("write")
    await marks.claim(stage.services, stage.machine.id, stage.data, installer.id)
    if installer.order_id != order_id:  # a restored database gives it again, and the installer knows its id
        if installer.status.report.order_id != order_id:
            check_still_empty(installer.status.inventory, stage.data.empty_disks)
        order = await make(installer.status.inventory)
        await stage.give_order(order, _as_written(stage))
    installer = await _follow(stage, installer, order_id)
    report = installer.status.report
    tools = stage.job.tools

    def record(connection: Connection) -> None:
        record_inventory(connection, stage.machine.id, installer.status.inventory, tools.now_s(), tools.new_id)

    changes: list[Change] = [record]
    if report.error and report.is_untouched:  # this undoes `_as_written`
        earlier = stage.data.earlier
        changes.append(stage.change(disks=earlier.disks, image_id=earlier.image_id, setup=earlier.setup, written_by=""))
    await stage.commit(*changes)
    if report.error:
        raise WrongStateForThis(report.error)
    return Outcome()


def _as_written(stage: MachineStage) -> Change:
    """Return the change that records the task's disks as written, with their image or setup. It goes with the order."""
    data = stage.data
    disks = tuple(dict.fromkeys((*stage.machine.disks, *data.disks)))
    changes: dict[str, object] = {"disks": disks, "image_id": data.image, "written_by": data.nonce}
    if data.setup:
        stays_node = bool(data.node) and data.setup.address == data.earlier.setup.address
        changes["setup"] = replace(data.setup, is_invited=stays_node)
    return stage.change(**changes)


async def _follow(stage: MachineStage, installer: InstallerRecord, order_id: str) -> InstallerRecord:
    """Pass an order's progress on to the task until the installer reports its end. Return the installer's record then."""
    silence = Silence()
    while True:
        report = installer.status.report
        if report.order_id == order_id:
            if report.is_ended:
                return installer
            if report.total_bytes:
                stage.job.progress(report.done_bytes / report.total_bytes)
        await _check_alive(stage, installer, silence)
        await trio.sleep(POLL_S)
        installer = await stage.installer()


async def _check_alive(stage: MachineStage, installer: InstallerRecord, silence: Silence) -> None:
    """Raise WrongStateForThis if the installer has stopped calling, or its machine has lost power or restarted."""
    what = ""
    if silence.measure(installer) >= SILENT_S_MAX:
        what = "its installer stopped calling"
    if silence.is_in_doubt():
        if await stage.is_off():
            what = "it lost power"
            await stage.commit(lambda connection: installers.note_ended(connection, installer))
        else:
            fleet = await stage.fleet()
            claimants = fleet.claimants.get(stage.machine.id, ())
            if any(each.created_s > installer.seen_s for each in claimants):
                what = "it restarted"
    if what:
        raise WrongStateForThis(f"{what} before the disks were finished; repeat the command")
