"""`ringstead server import`. See `scheduler.service.compute.server_imports`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.compute.nics import security_group_option
from ringstead.commands.cloud.options import filled, storage_option
from ringstead.commands.cloud.printing import show_pairs
from ringstead.commands.cloud.session import Session, finish, owner_command
from ringstead.errors import RingsteadError, UsageError
from scheduler.records.hardware import CHOICES
from scheduler.requests.server_imports import BeginImport, EndImport, FindImportHost, PlanImport

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import ImportPlanJson


def _networks(_context: click.Context, _option: click.Parameter, written: tuple[str, ...]) -> dict[str, str]:
    """Parse the values of `--network` into the target network of each source. A lone name has the source ""."""
    targets: dict[str, str] = {}
    for each in written:
        source, _, target = each.rpartition("=")
        if source in targets or not target:
            raise UsageError("give --network SOURCE=NAME once for each network; --dry-run shows the sources")
        targets[source] = target
    return targets


@click.command(name="import")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--name", metavar="NAME", help="The server's name.  [the VM's]")
@click.option(
    "--network",
    "networks",
    multiple=True,
    callback=_networks,
    metavar="[SOURCE=]NAME",
    help="Put the NICs of that network, or all others, on this one; `none` leaves them out. May be repeated.",
)
@click.option("--keep-macs", is_flag=True, help="Keep the MAC addresses.")
@security_group_option
@click.option("--flavor", metavar="NAME", help="Take vCPUs and memory from this flavor.  [the VM's]")
@click.option("--disk-bus", type=click.Choice(CHOICES["disk_bus"]), help="The bus of all disks.  [the boot disk's]")
@click.option("--nic-model", type=click.Choice(CHOICES["nic_model"]), help="The model of all NICs.  [the first one's]")
@click.option("--zone", metavar="ZONE", help="Availability zone, z2.  [any]")
@storage_option
@click.option("--start", is_flag=True, help="Start it afterwards.")
@click.option("--dry-run", is_flag=True, help="Only show the plan, and what can't be carried over or checked.")
@owner_command
def import_(session: Session, file: Path, start: bool, dry_run: bool, **options: Any) -> None:
    """Import a VM from VMware, VirtualBox or Proxmox.

    FILE is an .ova, an .ovf beside its disks, or a .vma, .vma.zst or .vma.gz. After an interruption, repeat the command.
    """
    from scheduler.images.reader import Reader
    from scheduler.server_import.local_files import chunks, parts_of
    from scheduler.server_import.machine import BadFile, sorted_notes
    from scheduler.server_import.reading import HEAD_BYTES, describe

    try:
        parts = parts_of(file)
        machine = describe(Reader(chunks(parts), "").peek(HEAD_BYTES))
    except BadFile as error:
        raise RingsteadError(f"{file}: {error}") from None
    except OSError as error:
        raise RingsteadError(f"{error.filename or file}: {error.strerror}") from None
    wanted: Any = {"name": machine.server_name} | filled(**options)
    if dry_run:
        _show_plan(session.send(PlanImport(wanted=wanted, machine=machine))["answer"], session.as_json)
        return
    begun = session.send(BeginImport(wanted=wanted, machine=machine))["answer"]
    for heading, notes in sorted_notes(begun["notes"]).items():
        for note in notes:
            click.echo(f"{heading.lower()}: {note}", err=True)
    server = {"name": begun["server_id"], "project": wanted["project"]}
    advice = f"repeat the command to finish server {wanted['name']}, or delete it"
    try:
        from ringstead.commands.cloud.compute.import_upload import Upload  # slow, so it runs while the server is built

        upload = Upload(parts, session.data, session.config, quiet=session.as_json)
        if begun["task_id"]:
            session.follow(begun["task_id"], quiet=True)
        host, address = session.send(FindImportHost(**server))["answer"]
        damage = upload.send(host, address, begun["server_id"], machine.fingerprint, wanted["project"])
        answer = session.send(EndImport(**server, start=start))
    except RingsteadError as error:
        raise RingsteadError(f"{error}; {advice}") from None
    except KeyboardInterrupt:
        click.echo(advice, err=True)
        raise
    if damage:
        session.follow(answer["task"], quiet=True)
        raise RingsteadError(f"{file}: {damage}")
    if answer["server"]["fault"]:
        click.echo(f"warning: {answer['server']['fault']}", err=True)
    finish(session, {**answer, "task": answer["task"] or None}, "server", wait=True, as_json=session.as_json)


def _show_plan(plan: ImportPlanJson, as_json: bool) -> None:
    """Print the plan of an import. Raises RingsteadError if the import would be refused."""
    from scheduler.server_import.machine import sorted_notes

    if as_json:
        click.echo(json.dumps(plan))
    else:
        show_pairs([(label, text) for label, text in plan["lines"]])
        for heading, notes in sorted_notes(plan["notes"]).items():
            click.echo("\n  ".join([f"\n{heading}:", *notes]))
    if plan["problem"]:
        raise RingsteadError(plan["problem"])
