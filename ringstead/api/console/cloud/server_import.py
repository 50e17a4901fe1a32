"""Importing a server from a file of the browser.

Problem: the visitor should see the plan before sending many gigabytes, and the controller has no room for the file.

Idea: static/server-import.js first sends only the file's beginning, which describes the VM. The upload then streams through
the controller into the server's disks. The script packs an OVF and its files as an OVA, so there is only one kind of upload.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.new_server import STORAGES
from ringstead.api.console.cloud.things import select
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Block, Custom, Done, Facts, Field, Form, Notice, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.call import read_body
from ringstead.api.core.image_transfer import uploaded_pieces
from scheduler.drivers.imports import import_verbs
from scheduler.lifecycle.servers.import_operations import NO_NETWORK
from scheduler.parsing.parser_pool import run_parser
from scheduler.records.hardware import CHOICES
from scheduler.requests.server_imports import PlanImport, UploadImport
from scheduler.server_import.describer import describe_confined
from scheduler.server_import.machine import BadFile, Machine, sorted_notes
from scheduler.server_import.reading import HEAD_BYTES
from scheduler.service.compute.server_imports import NewImport

routes = Routes()


async def _form(visit: Visit) -> Form:
    same = {"": "As in the file"}
    groups = list((await things.security_group_choices(visit)).values())
    buses, models = (same | {each: each for each in CHOICES[name]} for name in ("disk_bus", "nic_model"))
    kinds = "An OVA, or a Proxmox backup (.vma, .vma.zst). For an OVF, select it together with its files."
    fields = [
        Field("file", "File", "file", required=True, help=kinds),
        Field("new_name", "Name", help="Empty means the VM's name."),
        Field("keep_macs", "Keep its MAC addresses", "checkbox"),
        Field("start", "Start it afterwards", "checkbox"),
        select("zone", "Zone", await things.zone_choices(visit), advanced=True),
        select("storage", "Storage", STORAGES, advanced=True),
        select("flavor", "Flavor", same | await things.flavor_choices(visit), advanced=True),
        select("disk_bus", "Disk bus", buses, advanced=True),
        select("nic_model", "NIC model", models, advanced=True),
        Field("groups", "Security groups", "checkboxes", choices={each: each for each in groups}, advanced=True),
    ]
    return Form(fields, "A VM from VMware, VirtualBox or Proxmox. Keep this page open while its file is sent.")


def _all(visit: Visit, name: str) -> list[str]:
    """This form's fields are in the query, of which `Visit.all` has only the last value."""
    return visit.request.query_params.getlist(name)


def _wanted(visit: Visit, vm_name: str) -> NewImport:
    targets = {source: visit.exact(f"network_{index}", "") for index, source in enumerate(_all(visit, "vm_networks"))}
    return NewImport(
        visit.text("new_name", vm_name),
        visit.project,
        networks={source: target for source, target in targets.items() if target},
        security_groups=tuple(_all(visit, "groups")),
        keep_macs=visit.flag("keep_macs"),
        **{name: visit.text(name, "") for name in ("zone", "storage", "flavor", "disk_bus", "nic_model")},
    )


async def _machine(visit: Visit) -> Machine:
    """Describe the file whose beginning is the body. `packed` names the files that the script has packed."""
    head, packed = await read_body(visit.request, HEAD_BYTES), _all(visit, "packed")
    try:
        return await run_parser(describe_confined, head, packed, project=visit.project, what="the file's description")
    except BadFile as error:
        raise Refused(f"The file can't be imported: {error}.", field="file") from None


async def _network_choices(visit: Visit) -> things.Choices:
    """The plan shows what is chosen, so a network goes by its id only if its name is ambiguous."""
    managed = await things.network_choices(visit)
    counts = Counter([*managed.values(), NO_NETWORK])
    choices = dict((name, name) if counts[name] == 1 else (key, f"{name} ({key[:8]})") for key, name in managed.items())
    for link in things.pools_of(visit).links.values() if visit.admin else ():
        if link.inventory is not None and import_verbs(link.hypervisor):
            choices |= {network.name: network.name for network in link.inventory.networks}
    return choices | {NO_NETWORK: "None: leave its NICs out"}


async def _file_fields(visit: Visit, machine: Machine, wanted: NewImport) -> list[Field]:
    """The part of the form that depends on the file."""
    several = len(machine.networks) > 1
    choices = {"": "Choose one" if several else "The default network"} | await _network_choices(visit)
    fields = [Field("vm_name", "", "hidden", value=machine.server_name)]
    for index, source in enumerate(machine.networks):
        target = select(f"network_{index}", f"Network for {source}", choices, wanted.networks.get(source, ""))
        fields += [Field("vm_networks", "", "hidden", value=source), replace(target, required=several)]
    return fields


@routes.query("/servers/import/plan", cloud(PlanImport.action), takes_file=True)
async def show_plan(visit: Visit) -> Sequence[Block]:
    machine = await _machine(visit)
    wanted = _wanted(visit, machine.server_name)
    plan = await visit.ask(PlanImport(wanted, machine))
    if plan.problem and visit.flag("final"):
        raise Refused(f"It can't be imported like this: {plan.problem}.", 409)
    blocks: list[Block] = [Custom("fields.html", {"fields": await _file_fields(visit, machine, wanted)})]
    if len(machine.networks) > max(1, len(wanted.networks)):
        blocks.append(Notice("The VM is on several networks. Choose one of yours for each.", "warn"))
    elif plan.problem:
        blocks.append(Notice("It can't be imported like this", "bad", [plan.problem]))
    lines = {label.capitalize() if label.islower() else label: text for label, text in plan.lines}
    notices = [Notice(heading, "warn", notes) for heading, notes in sorted_notes(plan.notes).items()]
    return [*blocks, Facts("Plan", lines), *notices]


@routes.action("/servers/import", "Import server", cloud(UploadImport.action), form=_form, takes_file=True)
async def upload(visit: Visit) -> Done:
    wanted, size_bytes = _wanted(visit, visit.text("vm_name", "")), int(visit.request.headers.get("content-length", 0))
    pieces = uploaded_pieces(visit.request, size_bytes)
    server = await visit.ask(UploadImport(wanted, size_bytes, pieces, visit.flag("start")))
    page = url("/servers/show", things.key_of(server.record))
    return Done(f"Imported server {wanted.name}", go=page, task_id=server.task.id if server.task else None)
