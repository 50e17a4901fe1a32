"""Physical machines: their list with the installers that wait for approval, a machine's page, and its buttons.

Commands that write disks are not offered here. They need a plan with serial numbers, which `ringstead machine` shows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ringstead.api.console.cluster.survey import as_sentence
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Code,
    Custom,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Meter,
    Notice,
    Page,
    Size,
    Table,
    Time,
    Tone,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import decimal_size_text, size_text
from ringstead_common.counts import count_text
from scheduler.answers.machines import MachineDetails, MachineWork, Newcomer
from scheduler.formats.installer_protocol import Inventory
from scheduler.metal.words import contents_text, disk_type, processors_text, product_text
from scheduler.records.infrastructure.machines import MachineState
from scheduler.requests.machines import (
    AbortMachine,
    AddMachine,
    InspectMachine,
    ListMachines,
    ListNewcomers,
    PowerMachine,
    SetMachine,
    ShowMachine,
    ShowMachineLog,
)

routes = Routes()
_POWER: Final = {"on": "Power on", "shutdown": "Shut down", "cycle": "Power cycle", "off": "Power off"}
_ACTIONS: Final = tuple(f"/machines/{verb}" for verb in ("inspect", "abort", *_POWER))


def _offers(machine: MachineDetails, path: str) -> bool:
    """The recorded power may be out of date, so it hides no button."""
    verb = path.rpartition("/")[2]
    if verb in _POWER:
        return machine.bmc is not None and machine.work is None
    return (verb == "abort") == (machine.work is not None)


def _state(machine: MachineDetails) -> Cell:
    record = machine.record
    is_in_use = record.state in (MachineState.NODE, MachineState.DEPLOYED)
    tone: Tone = "busy" if machine.work else "bad" if record.fault else "good" if is_in_use else "plain"
    return Badge(record.state.value, tone), Badge("maintenance", "warn") if record.in_maintenance else ""


def _progress(work: MachineWork) -> Cell:
    if not work.total_bytes:
        return work.step
    text = f"{work.step}, {size_text(work.done_bytes)} of {size_text(work.total_bytes)}"
    return Meter(min(1.0, work.done_bytes / work.total_bytes), text, progress=True)


def _system(machine: MachineDetails) -> Cell:
    if machine.work:
        return _progress(machine.work)
    if machine.key:
        return "Installer" if machine.is_approved else "Installer, not approved"
    if machine.record.node:
        return Link(f"Node {machine.record.node}", "/nodes")
    return machine.image and f"Image {machine.image}"


def _hardware(inventory: Inventory | None) -> str:
    if inventory is None:
        return ""
    disks = count_text(len(inventory.disks), "disk")
    return f"{count_text(inventory.cpu_count, 'CPU')}, {size_text(inventory.memory_bytes)}, {disks}"


@routes.page("/machines", "Machines", CLOUD_ADMIN, menu=Menu("Cluster", "computer-desktop", 17))
async def machines(visit: Visit) -> Page:
    found, newcomers = await visit.ask(ListMachines()), await visit.ask(ListNewcomers())
    table = Table(
        found,
        {
            "Machine": lambda one: Link(one.record.name, "/machines/show", {"name": one.record.id}),
            "State": _state,
            "Power": lambda one: one.record.power,
            "Runs": _system,
            "Hardware": lambda one: _hardware(one.record.hardware.inventory),
        },
        empty="No machines yet. Enrol one with `ringstead machine add`, or boot the installer on it and approve it here.",
        key=lambda one: {"name": one.record.id},
        actions=_ACTIONS,
        offers=_offers,
    )
    prompts = [
        Notice(f"Machine {one.record.name} waits for you", "warn", [as_sentence(one.work.prompt)])
        for one in found
        if one.work and one.work.prompt
    ]
    blocks: list[Block] = [*prompts, *([_newcomers(newcomers)] if newcomers else []), table]
    return Page("Machines", blocks, subtitle="Physical machines that this cluster can install.")


def _newcomers(newcomers: tuple[Newcomer, ...]) -> Block:
    return Table(
        newcomers,
        {
            "Key": lambda one: Code(one.key),
            "MAC": lambda one: Code(one.inventory.boot_mac),
            "Product": lambda one: product_text(one.inventory),
            "Serial": lambda one: one.inventory.serial,
            "Hardware": lambda one: _hardware(one.inventory),
            "Since": lambda one: Time(one.since_s),
            "Approval": lambda one: Button("/machines/approve", {"key": one.key}),
        },
        title="Waiting for approval",
        name="new-",
    )


@routes.page("/machines/show", "Machine", CLOUD_ADMIN)
async def show(visit: Visit) -> Page:
    machine = await visit.ask(ShowMachine(visit.exact("name")))
    record, log = machine.record, await visit.ask(ShowMachineLog(machine.record.id))
    blocks = [*_notices(machine), _facts(machine), *_parts(record.hardware.inventory)]
    if log:
        blocks.append(Custom("console_log.html", {"text": log, "label": f"The installer's log of {record.name}"}))
    return Page(
        record.name,
        blocks,
        subtitle=_state(machine),
        buttons=[Button(path, {"name": record.id}) for path in _ACTIONS if _offers(machine, path)],
        crumbs=[Link("Machines", "/machines")],
        styles=["screen.css"],
    )


def _notices(machine: MachineDetails) -> Iterator[Block]:
    record, work = machine.record, machine.work
    if work:
        details = [_progress(work), as_sentence(work.prompt), as_sentence(work.held)]
        yield Notice(f"It is {record.state.value}", "warn" if work.prompt or work.held else "busy", details)
    elif record.fault:
        yield Notice("Its last task has failed", "bad", [as_sentence(record.fault)])
    if machine.key and not machine.is_approved:
        button = Button("/machines/approve", {"key": machine.key, "name": record.id})
        yield Notice("An installer claims to run on it", "warn", [("Its key is", Code(machine.key))], [button])


def _facts(machine: MachineDetails) -> Block:
    record, inventory = machine.record, machine.record.hardware.inventory
    control: dict[str, Cell] = {
        "Runs": "" if machine.work else _system(machine),
        "Power, as last seen": record.power,
        "BMC": Code(machine.bmc.url) if machine.bmc else "None",
        "MAC addresses": tuple(map(Code, machine.macs)),
        "Written disks": tuple(map(Code, record.disks)),
        "Protected": "Yes" if record.is_protected else "No",
        "ID": Code(record.id),
    }
    hardware: dict[str, Cell] = {"Inspected": Time(record.inspected_s) if inventory else "Never"}
    if inventory:
        hardware |= {
            "Product": product_text(inventory),
            "Serial": inventory.serial,
            "Firmware": inventory.firmware.upper(),
            "Processors": processors_text(inventory),
            "Memory": Size(inventory.memory_bytes),
        }
    return Beside([Facts("Machine", control), Facts("Hardware", hardware)])


def _parts(inventory: Inventory | None) -> Iterator[Block]:
    if inventory is None:
        return
    yield Table(
        inventory.disks,
        {
            "Serial": lambda disk: Code(disk.serial) if disk.serial else "None, so it is never written",
            "Disk": lambda disk: disk.name,
            "Size": lambda disk: decimal_size_text(disk.size_bytes),
            "Type": disk_type,
            "Model": lambda disk: disk.model,
            "Contents": contents_text,
        },
        title="Disks",
        empty="It has no disks.",
        name="disk-",
    )
    yield Table(
        inventory.nics,
        {
            "NIC": lambda nic: nic.name,
            "MAC": lambda nic: Code(nic.mac),
            "Link": lambda nic: Badge("up", "good") if nic.has_link else Badge("down"),
            "Address in the installer": lambda nic: nic.address,
        },
        title="NICs",
        empty="It has no NICs.",
        name="nic-",
    )


async def _approval_form(visit: Visit) -> Form:
    intro = "Anybody on the boot network can appear here. Approve this key only if the machine's own screen shows it."
    fields = []
    if not visit.exact("name", ""):
        known = {one.record.name: one.record.name for one in await visit.ask(ListMachines())}
        fields = [Field("name", "Name", choices=known, required=True, help="A new name enrols a machine.")]
    return Form(fields, intro, blocks=[Facts("", {"Key": Code(visit.exact("key"))})])


@routes.action("/machines/approve", "Approve", CLOUD_ADMIN, form=_approval_form)
async def approve(visit: Visit) -> Done:
    name, key = visit.text("name"), visit.text("key")
    is_known = any(name in (one.record.name, one.record.id) for one in await visit.ask(ListMachines()))
    record = (await visit.ask(SetMachine(name, key=key) if is_known else AddMachine(name, key=key))).record
    return Done(f"Approved the installer {key} as {record.name}", go=url("/machines/show", {"name": record.id}))


_INSPECTION: Final = Form(
    [Field("restart", "Restart it, even if it runs a system", "checkbox")],
    "The machine starts the installer, which reports its hardware. No disk is written.",
)


@routes.action("/machines/inspect", "Inspect", CLOUD_ADMIN, form=_INSPECTION, bulk=True)
async def inspect(visit: Visit) -> Done:
    machine = await visit.ask(InspectMachine(visit.exact("name"), visit.flag("restart")))
    return Done(f"Inspecting {machine.record.name}")


_ABORTION: Final = Form(intro="The task fails. What it has written stays written.")


@routes.action("/machines/abort", "Abort task", CLOUD_ADMIN, form=_ABORTION, danger=True)
async def abort(visit: Visit) -> Done:
    machine = await visit.ask(AbortMachine(visit.exact("name")))
    return Done(f"Aborting the task of {machine.record.name}")


def _add_power_action(change: str, done: str, warning: str = "") -> None:
    form = Form(intro=f"{warning} A node that the cluster can't do without is refused.") if warning else None

    @routes.action(f"/machines/{change}", _POWER[change], CLOUD_ADMIN, form=form, danger=bool(form), bulk=not form)
    async def switch(visit: Visit) -> Done:
        machine = await visit.ask(PowerMachine(visit.exact("name"), change))
        return Done(done.format(machine.record.name))


_add_power_action("on", "Switched {} on")
_add_power_action("shutdown", "Asked {} to shut down", "Its system is asked to stop.")
_add_power_action("cycle", "Restarted {}", "Its power is cut, and switched on again.")
_add_power_action("off", "Switched {} off", "Its power is cut at once.")
