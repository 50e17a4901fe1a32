"""Models of a machine with its BMC and installer, and of the cluster around the controller.

The model installer obeys every order without a check of its own, so whatever protects a disk here is the controller's work.
"""

from __future__ import annotations

import itertools
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from scheduler.bmc.login import BmcError
from scheduler.bmc.vendors import Vendor
from scheduler.errors import RequestError
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Caller, Disk, Download, Inventory, Nic, Order, Reply, Report
from scheduler.requests.machines import ChooseBoot, InstallerCall
from scheduler.tasks.machine_services import BootSetup, ClusterNode, ClusterUnavailable

GB = 10**9
BOOT_S, WRITE_S = 12.0, 9.0
Ask = Callable[[object], Awaitable[object]]
"""The answer to a request, or else an exception or None."""


@dataclass
class ModelSite:
    """Three nodes that were installed by hand. `step` is awaited before and after each change."""

    members: dict[str, ClusterNode] = field(
        default_factory=lambda: {
            f"n{n}": ClusterNode(f"n{n}", f"192.0.2.{n}", f"z{n}", (f"disk1-{n}",), True, True) for n in (1, 2, 3)
        }
    )
    service: BootSetup = field(
        default=BootSetup(Download("/system", GB, "md5"), 8 * GB, "http://192.0.2.1/iso", "br0", is_own_dhcp=True)
    )
    marks: dict[str, str] = field(default_factory=dict)
    invitations: dict[str, tuple[str, str]] = field(default_factory=dict)
    numbers: itertools.count = field(default_factory=lambda: itertools.count(4))
    is_up: bool = True
    ring_doubt: str = ""
    invitation_refusal: str = ""
    served: Counter[str] = field(default_factory=Counter)

    async def _answer(self) -> None:
        await trio.sleep(0.01)
        if not self.is_up:
            raise ClusterUnavailable("the store is down")

    async def nodes(self):
        await self._answer()
        return tuple(self.members.values())

    async def boot_service(self):
        await self._answer()
        return self.service

    async def served_count(self, clients):
        await self._answer()
        return sum(self.served[each] for each in clients)

    async def why_not_stop(self, node, *, loses_system):
        down = [each.name for each in self.members.values() if each.is_in_ring and not each.is_up]
        await self._answer()
        return f"{down[0]} is down" if down and self.members[node].is_up and self.members[node].is_in_ring else ""

    async def why_last_copies(self, node):
        await self._answer()
        return self.ring_doubt

    async def why_not_invite(self):
        await self._answer()
        return self.invitation_refusal

    async def invite(self, *, replaces="", reinstalls=""):
        await self._answer()
        if (node := self.members.get(replaces or reinstalls)) and node.is_up:
            raise RequestError(f"node {node.name} is running")
        self.invitations[token := f"token{next(self.numbers)}"] = replaces, reinstalls
        return (token,)

    def download(self, image):
        return Download(f"/{image.name}", image.size_bytes, image.checksum)

    async def read_mark(self, machine_id):
        await self._answer()
        return self.marks.get(machine_id, "")

    async def swap_mark(self, machine_id, old, new):
        await self._answer()
        if self.marks.get(machine_id, "") == old:
            self.marks[machine_id] = new
        await self._answer()
        return self.marks.get(machine_id, "")

    def admit(self, token: str, options: tuple[str, ...], disk_count: int) -> ClusterNode:
        """As `node join` would. Raises ValueError."""
        replaces, reinstalls = self.invitations.pop(token)
        if reinstalls:
            return self.members[reinstalls]
        if any(each.address == options[1] and each.name != replaces for each in self.members.values()):
            raise ValueError("another node has this address")
        self.members.pop(replaces, None)
        name, devices = f"n{next(self.numbers)}", tuple(f"disk-{next(self.numbers)}" for _ in range(disk_count))
        self.members[name] = ClusterNode(name, options[1], options[3], devices, is_host="--compute" in options)
        return self.members[name]

    def change(self, name: str, **changes: bool) -> None:
        if name in self.members:
            self.members[name] = replace(self.members[name], **changes)

    def apply(self) -> None:
        """As `node apply` would."""
        for name in [name for name, each in self.members.items() if each.is_up and each.devices]:
            self.change(name, is_in_ring=True)


class ModelMachine:
    """It is also its own BMC. `runs` is `ramdisk`, `image`, `system` or `node`; empty while it is off or boots.

    `on_event` hears of each cut of the power by the BMC, each order that begins, and each disk that is written.
    """

    def __init__(self, number: int, site: ModelSite, nursery: trio.Nursery, ask: Ask, disks: dict[str, int]) -> None:
        self.number, self.site, self._nursery, self._ask = number, site, nursery, ask
        self.uuid, self.mac = f"5e1f0000-0000-4000-8000-{number:012}", f"52:54:00:00:00:{number:02x}"
        self.url, self.firmware = f"redfish://192.0.2.{200 + number}", "bios"
        self.disks = {serial: Disk(f"/dev/{serial}", serial, size_gb * GB) for serial, size_gb in disks.items()}
        self.password, self.bmc_is_up, self.has_cable, self.device, self.media = "secret", True, True, "", ""
        self.is_on, self.runs, self.secret, self.node, self.screen = False, "", "", "", ""
        self.maker = Vendor.OTHER
        self.refusal = ""
        """Why its installer writes nothing."""
        self.orders: list[Order] = []
        self.on_event: Callable[[str, str], None] = lambda kind, subject: None
        self._life, self._boots = trio.CancelScope(), itertools.count()
        self._system, self._data = "", ()
        """What its disk would boot, and the data disks of that."""
        self._system_secret, self._report = "", Report()

    @property
    def key(self) -> str:
        return protocol.key_of(self.secret)

    def inventory(self) -> Inventory:
        nic = Nic("eth0", self.mac, True, f"192.0.2.{100 + self.number}/24", "192.0.2.254")
        return Inventory(self.uuid, "QEMU", "Model", "", "x86_64", "qemu64", 2, 2 << 30, self.firmware, self.mac, (), (nic,),
                         tuple(self.disks.values()))  # fmt: skip

    # ----------------------------------------------------------------------------------------------------------- power

    def press(self) -> None:
        """Switch it on, or reset it."""
        self.unplug()
        self.is_on, self._life = True, trio.CancelScope()
        self._nursery.start_soon(self._live, self._life)

    def unplug(self) -> None:
        self._life.cancel()
        self.is_on, self.runs = False, ""
        self.site.change(self.node, is_up=False)

    async def _answer(self) -> None:
        await trio.sleep(0.05)
        if not self.bmc_is_up:
            raise BmcError(f"{self.url} does not answer")

    async def is_off(self) -> bool:
        await self._answer()
        return not self.is_on

    async def cut_power(self) -> None:
        await self._answer()
        self.on_event("cut", self.runs)
        self.unplug()

    shut_down = cut_power

    async def power_on(self) -> None:
        await self._answer()
        if not self.is_on:
            self.press()

    async def set_boot_device(self, device, *, is_persistent, is_uefi=None) -> None:
        await self._answer()
        self.device = device

    async def boot_device(self):
        return self.device, True

    async def clear_boot_device(self) -> None:
        await self._answer()
        self.device = ""

    async def vendor(self):
        await self._answer()
        return self.maker

    async def identity(self):
        return self.uuid, (self.mac,)

    async def insert_media(self, url) -> None:
        self.media = url

    async def eject_media(self) -> None:
        self.media = ""

    # -------------------------------------------------------------------------------------------------------- programs

    async def _live(self, life: trio.CancelScope) -> None:
        """Unless its BMC says otherwise, it tries the network first."""
        with life:
            await trio.sleep(BOOT_S)
            is_chosen = (
                self.device in ("", "pxe") and self.has_cable and await self._ask(ChooseBoot(self.mac, self.uuid))
            )
            if is_chosen is True or (self.device == "cdrom" and self.media):
                self.runs, self.secret = "ramdisk", f"{self.uuid} boot {next(self._boots)}"
                await self._serve(Caller.RAMDISK, self.secret)
            self.runs = self._system
            if self._system == "system":
                await self._serve(Caller.SYSTEM, self._system_secret)
            if self._system == "node":
                self.runs = "node"
                self.site.change(self.node, is_up=True)
                while self._system_secret and await self._call(Call(self._system_secret, Caller.NODE)) is None:
                    await trio.sleep(protocol.CALL_S)
                self._system_secret = ""

    async def _call(self, call: Call) -> Reply | None:
        answer = await self._ask(InstallerCall(json.dumps(protocol.encode(call)))) if self.has_cable else None
        return protocol.decode(Reply, json.loads(answer)) if isinstance(answer, str) else None

    async def _serve(self, caller: Caller, secret: str) -> None:
        boot_id, self._report, done, current = f"b{next(self._boots)}", Report(), set(), trio.CancelScope()
        async with trio.open_nursery() as nursery:
            while caller is Caller.RAMDISK or self._system == "system":
                inventory, report = self.inventory() if caller is Caller.RAMDISK else None, self._report
                reply = await self._call(Call(secret, caller, boot_id, inventory, report, f"log of {boot_id}"))
                order = reply and reply.order
                if report.is_ended and report.order_id.endswith("leave"):
                    (self.unplug if self.orders[-1].leave.power_off else self.press)()
                if reply and (order is None or order.id != report.order_id) and not self._report.is_ended:
                    current.cancel()
                if order and order.id not in done:
                    done.add(order.id)
                    self.orders.append(order)
                    self._report = Report(order.id, "working")
                    nursery.start_soon(self._obey, order, current := trio.CancelScope())
                self.screen = reply.message if reply else self.screen
                await trio.sleep(protocol.CALL_S)

    async def _obey(self, order: Order, scope: trio.CancelScope) -> None:
        with scope:
            self.on_event("order", order.id)
            error = ""
            if self.refusal and not (order.join or order.leave):
                self._report = Report(order.id, is_ended=True, error=self.refusal, is_untouched=True)
                return
            if image := order.write_image:
                await self._write(image.disk.serial, ("mbr", image.image.path), "image")
            elif erase := order.erase:
                for disk in erase.disks:
                    await self._write(disk.serial, (), "")
            elif node := order.install_node:
                for disk in node.data:
                    await self._write(disk.serial, ("ext4",), "", is_spare=True)
                self._system_secret, self._data = self.secret, tuple(each.serial for each in node.data)
                await self._write(node.system_disk.serial, ("gpt", "ext4"), "system")
            elif order.join:
                error = await self._join(order)
            self._report = Report(order.id, is_ended=True, error=error)
        if scope.cancelled_caught and self._report.order_id == order.id:
            self._report = Report(order.id, is_ended=True, error="the order was withdrawn")

    async def _write(self, serial: str, contents: tuple[str, ...], system: str, **more: bool) -> None:
        self.on_event("write", serial)
        blank = Disk(self.disks[serial].name, serial, self.disks[serial].size_bytes)
        self.disks[serial], self._system, self._system_disk = replace(blank, contents=("junk",)), "", serial
        await trio.sleep(WRITE_S)
        self.disks[serial], self._system = replace(blank, contents=contents, **more), system

    async def _join(self, order: Order) -> str:
        try:
            node = self.site.admit(order.join.tokens[0], order.join.options, len(self._data))
        except ValueError as error:
            return str(error)
        await trio.sleep(2)
        for serial, device in zip(self._data, node.devices, strict=False):
            self.disks[serial] = replace(self.disks[serial], device=device, is_spare=False)
        self.disks[self._system_disk] = replace(self.disks[self._system_disk], is_system=True)
        await trio.sleep(2)
        self._system, self.node = "node", node.name
        return ""
