"""`ringstead server`: create, clone, list, show, delete, power, migrate, snapshot, revert, place."""

from __future__ import annotations

import json
import uuid
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.compute.changes import CHANGE_COMMANDS, firmware_option, label_options
from ringstead.commands.cloud.compute.first_boot import first_boot_options, take_first_boot_fields
from ringstead.commands.cloud.compute.flavors import disks_text
from ringstead.commands.cloud.compute.hardware import hardware_options, take_hardware
from ringstead.commands.cloud.compute.nics import (
    addresses_text,
    network_option,
    nic,
    security_group_option,
    status_pairs,
    with_nics,
)
from ringstead.commands.cloud.database_parts import note_parts
from ringstead.commands.cloud.options import (
    combined,
    disk_size,
    filled,
    given,
    owner_option,
    project_option,
    storage_option,
    wait_option,
)
from ringstead.commands.cloud.printing import (
    ColumnsOf,
    action_text,
    print_items,
    short,
    show_list,
    stage_text,
    state_text,
)
from ringstead.commands.cloud.resources import Pairs, show_command
from ringstead.commands.cloud.safety import COLUMN, encryption_pairs, safety_cell, safety_pairs, warn_of_plain_move
from ringstead.commands.cloud.session import Session, owner_command, pass_session, task_command
from ringstead.commands.cloud.when import when_text
from ringstead.commands.groups import Group
from ringstead.commands.identities import project_id
from ringstead.commands.options import ImportedChoice
from ringstead.commands.output import zone_text
from ringstead.commands.sizes import SIZE
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.servers import (
    CloneServer,
    CreateServer,
    DeleteServer,
    DeleteServerSnapshot,
    ExplainPlacement,
    ListServers,
    MigrateServer,
    RevertServer,
    SetServer,
    ShowServer,
    SnapshotServer,
    SwitchServer,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.servers import HostVerdictJson, ServerJson, ShownServerJson
    from scheduler.answers.as_json.tasks import TaskJson

spec_options = combined(
    click.option("--flavor", required=True, metavar="NAME", help="Its size; `ringstead flavor list`."),
    click.option("--image", metavar="NAME", help="The image to boot from; `ringstead image list`."),
    click.option("--template", metavar="NAME", help="An imported template or one of the pool, instead of an image."),
    click.option(
        "--boot-volume", metavar="NAME", help="Boot from this volume, instead of an image. It outlives the server."
    ),
    click.option("--zone", metavar="ZONE", help="Availability zone, z2.  [any]"),
    click.option("--group", metavar="NAME", help="Server group."),
    click.option("--disk", "disk_bytes", type=SIZE, metavar="SIZE", help="Size of its root disk.  [the flavor's]"),
    storage_option,
    click.option("--volume", "volumes", multiple=True, metavar="NAME", help="Attach this volume; may be repeated."),
    network_option,
    click.option("--same-host", "same_host_as", multiple=True, metavar="SERVER", help="On the host of this server."),
    click.option(
        "--different-host",
        "different_host_from",
        multiple=True,
        metavar="SERVER",
        help="Not on the host of this server.",
    ),
    click.option(
        "--require", "required_traits", multiple=True, metavar="TRAIT", help="A trait that the host must have."
    ),
    click.option(
        "--forbid", "forbidden_traits", multiple=True, metavar="TRAIT", help="A trait that the host must not have."
    ),
)


_leave_zone_option = click.option(
    "--leave-zone/--no-leave-zone",
    default=None,
    help="Let it run outside its zone during a failure or maintenance. It returns afterwards.",
)
_LEAVE_ZONE = "ringstead:leave_zone"
"""As in `scheduler.records.types`, which takes long to import."""


def _leave_zone_metadata(allowed: bool | None) -> dict[str, str]:
    """Return the metadata that `--leave-zone` or `--no-leave-zone` stands for; none if neither was given."""
    return {} if allowed is None else {_LEAVE_ZONE: str(allowed).lower()}


def _new_server(options: dict[str, Any], **more: Any) -> Any:
    """Return the fields of the `NewServer` that `spec_options` describe, with `more`. Raises RequestError.

    They are a dictionary, because that class takes long to import.
    """
    fields = {**with_nics(options), "disk_bytes": disk_size(options["disk_bytes"]), **more}
    return {**filled(**fields), "name": options["name"], "flavor": options["flavor"]}


def _more_commands() -> list[click.Command]:
    """Import and return the subcommands of `server` that are loaded only when they are needed."""
    from ringstead.commands.cloud.compute.adoption import adopt, disown
    from ringstead.commands.cloud.compute.console import console, log
    from ringstead.commands.cloud.compute.server_groups import group
    from ringstead.commands.cloud.compute.server_import import import_
    from ringstead.commands.cloud.compute.ssh import ssh
    from ringstead.commands.cloud.stats import server_stats

    return [adopt, disown, import_, console, log, ssh, server_stats, group]


@click.group(
    cls=Group,
    commands=[*CHANGE_COMMANDS, nic],
    more=_more_commands,
    sections={
        "Create and inspect": "create clone list show stats delete",
        "Log in": "ssh console log",
        "Power": "start stop reboot pause suspend resume",
        "Change": "set rename resize nic hardware insert eject",
        "Snapshots and repair": "snapshot revert rebuild rescue unrescue update-secure-boot",
        "Placement": "place migrate group",
        "Existing VMs": "import adopt disown",
    },
)
def server() -> None:
    """Virtual machines."""


@server.command()
@click.argument("name")
@spec_options
@_leave_zone_option
@security_group_option
@click.option(
    "--no-security-group", is_flag=True, help="Use no security group, not even `default`, so no traffic passes."
)
@first_boot_options
@firmware_option
@hardware_options
@click.option("--drivers", "drivers_iso", metavar="ISO", help="An image for its second CD drive.")
@label_options
@owner_option
@click.option("--stopped", is_flag=True, help="Do not start it.")
@wait_option
@pass_session
def create(
    session: Session,
    tags: tuple[str, ...],
    metadata: dict[str, str],
    firmware: str | None,
    leave_zone: bool | None,
    **options: Any,
) -> None:
    """Create a server."""
    first_boot = take_first_boot_fields(session, options["project"], options)
    hardware = take_hardware(options).chosen()
    wanted = _new_server(
        options,
        hardware=hardware,
        id=str(uuid.uuid4()),
        first_boot=filled(**first_boot),
        firmware=firmware,
        labels=filled(tags=tags, metadata=metadata | _leave_zone_metadata(leave_zone)),
    )
    session.run(CreateServer(wanted=wanted), "server")


@server.command()
@click.argument("server")
@click.argument("new_name", metavar="NAME")
@click.option("--snapshot", metavar="NAME", help="Copy this snapshot of the server. It has no volumes.")
@click.option("--no-volumes", is_flag=True, help="Copy no attached volume, except the one that it boots from.")
@click.option("--zone", metavar="ZONE", help="Availability zone of the clone.  [as the server]")
@click.option("--storage", type=click.Choice(["local", "shared", "ring"]), help="For all its disks.  [as the server]")
@click.option("--start", is_flag=True, help="Start the clone.")
@task_command
def clone(session: Session, server: str, new_name: str, project: str, **options: Any) -> None:
    """Copy a server with its disks and volumes. It may be running. The clone gets new MAC and IP addresses."""
    wanted: Any = {"name": new_name, "id": str(uuid.uuid4()), **filled(**options)}
    session.run(CloneServer(name=server, project=project, wanted=wanted), "server")


@server.command(name="list")
@project_option
@click.option("--zone", metavar="ZONE", help="Only those in this zone, such as z2.")
@click.option("--state", metavar="STATE", help="Only those in this state.")
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Only those with this tag; may be repeated.")
@pass_session
def list_(session: Session, **where: Any) -> None:
    """List servers."""

    def list_project(project: str | None) -> list[ServerJson]:
        return session.send(ListServers(**filled(project=project, **where)))["servers"]

    name = where.pop("project", None)
    servers = list_project(name)
    if name and not servers:
        project = project_id(session.data, session.config, name)
        if project != name:
            click.echo(f"note: project {name} has the ID {project}, which other commands need", err=True)
            servers = list_project(project)
    columns: ColumnsOf[ServerJson] = {
        "ID": lambda each: short(each["id"]),
        "NAME": lambda each: each["name"],
        "PROJECT": lambda each: each["project"],
        "STATE": state_cell,
        "ZONE": lambda each: zone_text(each["zone"]),
        "HOST": _host_text,
        "VCPUS": lambda each: each["vcpus"],
        "MEMORY": lambda each: f"{each['memory_mib']}M",
        "DISK": lambda each: short_size_text(each["disk_bytes"]),
        "ADDRESSES": addresses_text,
        "CPU": _cpu_text,
        COLUMN: safety_cell,
    }
    show_list(
        servers,
        columns,
        right=["VCPUS", "MEMORY", "DISK", "CPU"],
        as_json=session.as_json,
        everywhere=lambda: list_project(None),
    )
    note_parts(session, servers)


def _shown_state(server: ServerJson) -> str:
    """Return a server's state, or in its place `importing` or the reason why it has stalled."""
    if server["state"] == "building" and server.get("options", {}).get("importing"):
        return "importing"
    if "stall" in server:
        return server["stall"]["label"]
    return server["state"]


def state_cell(server: ServerJson) -> str:
    """Return a server's state for a table, with its task, or why it does not run although it should."""
    text = state_text(server | {"state": _shown_state(server)})
    return f"{text}, in rescue" if server.get("rescue_image") else text


def _cpu_text(server: ServerJson) -> str:
    """Return the busy share of a server's vCPUs in percent, or nothing if it was not measured."""
    load = server.get("load")
    if not load or load["cpus"] is None:
        return ""
    return f"{load['cpus'] / (server['vcpus'] or 1):.0%}"


def _own_zone_text(server: ServerJson) -> str:
    """Return the zone that a server has asked for, and whether it may leave it or has left it."""
    zone = zone_text(server["asked_zone"])
    if not zone:
        return ""
    if server.get("left_zone"):
        return f"{zone}; it returns when that zone is healthy and has room"
    may_leave = server.get("metadata", {}).get(_LEAVE_ZONE, "").lower() == "true"
    verb = "may leave" if may_leave else "does not leave"
    return f"{zone}; it {verb} during a failure or maintenance"


_OUTDATED_SECURE_BOOT: Final = "secure boot lacks the certificates of 2023; see `server update-secure-boot --help`"


def _host_text(server: ServerJson) -> str:
    """Return a server's host, and in brackets why the server's present state is unknown, if it is."""
    silence = server.get("silence")
    return f"{server['host']} ({silence})" if silence else server["host"]


def _task_pair(task: TaskJson | None) -> tuple[str, str]:
    """Return the line of `server show` about the server's task. Without one its value is empty."""
    if not task:
        return "at work", ""
    label = "held" if task.get("held") else "at work"
    return label, f"task {task['id']}: {action_text(task)}, {stage_text(task)}"


@show_command(server, ShowServer, lambda answer: answer["server"])
def show(found: ShownServerJson) -> Pairs:
    """Show a server."""
    state = _shown_state(found)
    options = found.get("options", {})
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("project", found["project"]),
        ("state", state),
        ("reason", found["stall"]["text"] if "stall" in found else ""),
        ("import", "if it was interrupted, repeat it or delete the server" if state == "importing" else ""),
        ("fault", found["fault"]),
        _task_pair(found["task"]),
        ("zone", zone_text(found["zone"])),
        ("own zone", _own_zone_text(found)),
        ("host", _host_text(found)),
        ("returns", "to its former host, after maintenance" if found.get("home_host") else ""),
        ("failover", found.get("failover")),
        ("not restarted", found.get("not_restarted")),
        ("recovery", found["recovery"]["text"] if "recovery" in found else ""),
        ("pool", found["pool"]),
        ("flavor", found["flavor"]),
        ("vCPUs", found["vcpus"]),
        ("memory", f"{found['memory_mib']}M"),
        ("disk", disks_text(found["disk_bytes"], options)),
        ("image", found["image"]),
        ("template", found["template"]),
        ("firmware", found.get("firmware")),
        ("warning", _OUTDATED_SECURE_BOOT if found.get("outdated_secure_boot") else ""),
        ("hardware", found.get("hardware")),
        ("machine type", found.get("machine_type")),
        ("ISO", found.get("iso")),
        ("drivers ISO", options.get("drivers_iso")),
        ("in rescue", found.get("rescue_image")),
        ("tags", ", ".join(found.get("tags", ()))),
        *(("metadata", f"{key}={value}") for key, value in found.get("metadata", {}).items()),
        ("host name", found.get("hostname")),
        ("key pairs", ", ".join(found.get("key_pairs", ()))),
        ("group", found["group"]),
        ("volumes", ", ".join(f"{each['name']} ({each['device']})" for each in found["volumes"])),
        ("snapshots", ", ".join(each["name"] for each in found["snapshots"])),
        *status_pairs(found),
        *safety_pairs(found.get("safety"), found.get("disk_safety")),
        *encryption_pairs(found.get("disk_safety", ()), found.get("plain_parts", ())),
        ("restart", f"{found['restart']}, start order {found['start_order']}"),
        ("created", when_text(found["created_s"])),
    ]


@server.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@task_command
def delete(session: Session, names: tuple[str, ...], project: str) -> None:
    """Delete servers with their own disks. Volumes stay."""
    answers = [session.send(DeleteServer(name, project)) for name in names]
    for answer in answers:
        if session.wait:
            session.wait_for(answer["task"])
            session.finish({"server": {**answer["server"], "state": "deleted"}}, "server")
        else:
            session.finish(answer, "server")


def _power_command(verb: str, action: str, help_text: str, hard: str = "") -> None:
    """Add a command that changes a server's power state. `action` and `hard`, for `--hard`, name a `PowerAction`."""
    hard_option = click.option("--hard", "force", is_flag=True, help="Force it, without a clean shutdown of the guest.")
    own_options = [hard_option] if hard else []

    @server.command(name=verb, help=help_text)
    @combined(click.argument("name"), *own_options, pass_session, wait_option, owner_option)
    def run(session: Session, name: str, project: str, force: bool = False) -> None:
        from scheduler.drivers.hypervisor import PowerAction

        chosen = hard if force else action
        session.run(SwitchServer(name, project, PowerAction[chosen]), "server")


_power_command("start", "START", "Start a server.")
_power_command("stop", "SHUT_DOWN", "Stop a server. Its guest is asked to shut down.", hard="CUT")
_power_command("reboot", "REBOOT", "Reboot a server. Its guest is asked to restart.", hard="RESET")
_power_command("pause", "PAUSE", "Pause a server; it keeps its memory.")
_power_command("suspend", "SUSPEND", "Suspend a server to disk.")
_power_command("resume", "RESUME", "Resume a paused or suspended server.")


@server.command(name="set")
@click.argument("name")
@click.option(
    "--restart",
    type=ImportedChoice("scheduler.records.types", "Restart"),
    help="Restart it automatically after its host lost power, or also after its guest shut down.",
)
@click.option("--start-order", type=int, metavar="N", help="In automatic restarts, lower numbers start first.")
@_leave_zone_option
@label_options
@click.option("--remove-tag", "remove_tags", multiple=True, metavar="TAG", help="Remove this tag; may be repeated.")
@click.option(
    "--remove-property", "remove_keys", multiple=True, metavar="KEY", help="Remove this metadata; may be repeated."
)
@owner_command
def set_(
    session: Session,
    name: str,
    project: str,
    restart: str | None,
    start_order: int | None,
    leave_zone: bool | None,
    **labels: Any,
) -> None:
    """Set a server's tags, metadata and restart policy."""
    from scheduler.lifecycle.servers.labels import Labels

    labels["metadata"] |= _leave_zone_metadata(leave_zone)
    if restart is None and start_order is None and not any(labels.values()):
        raise UsageError("give --restart or --start-order, --leave-zone, or a tag or property to set or remove")
    answer = session.send(SetServer(name, project, restart or "", start_order, Labels(**labels)))
    session.say(answer, f"server {name} is set")


@server.command()
@click.argument("name")
@click.option("--host", metavar="HOST", help="To this host.")
@click.option("--zone", metavar="ZONE", help="To this zone.")
@click.option("--storage", type=click.Choice(["ring", "local"]), help="Convert its disks on the way.")
@task_command
def migrate(session: Session, name: str, host: str | None, zone: str | None, storage: str | None, project: str) -> None:
    """Move a running server to another host. Disks that the new host cannot reach move too."""
    answer = session.send(MigrateServer(name, project, **given(host=host, zone=zone, storage=storage)))
    if storage == "local" and not session.wait:  # the task says it too, to whoever waits for it
        found = session.send(ShowServer(name, project))["server"]
        warn_of_plain_move(name, found.get("disk_safety", ()))
    session.finish(answer, "server")


@server.command()
@click.argument("name")
@click.argument("snapshot")
@click.option("--delete", "remove", is_flag=True, help="Delete that snapshot instead.")
@task_command
def snapshot(session: Session, name: str, snapshot: str, remove: bool, project: str) -> None:
    """Create or delete a snapshot of a server's disks."""
    request = DeleteServerSnapshot if remove else SnapshotServer
    session.run(request(name, project, snapshot), "server")


@server.command()
@click.argument("name")
@click.argument("snapshot")
@task_command
def revert(session: Session, name: str, snapshot: str, project: str) -> None:
    """Revert a server's disks to SNAPSHOT. Everything written since is lost."""
    session.run(RevertServer(name, project, snapshot), "server")


@server.command()
@click.option("--name", default="what-if", hidden=True)
@spec_options
@owner_option
@click.option("--explain", is_flag=True, help="Show why each other host was not chosen.")
@pass_session
def place(session: Session, explain: bool, **wanted: Any) -> None:
    """Show which host a new server would get. Nothing is created or reserved."""
    answer = session.send(ExplainPlacement(wanted=_new_server(wanted)))
    if session.as_json:
        click.echo(json.dumps(answer))
    elif answer["chosen"] is None:
        click.echo("no host can take it")
    else:
        alternates = f" (then {', '.join(answer['alternates'])})" if answer["alternates"] else ""
        click.echo(f"{answer['chosen']}{alternates}")
    if explain and not session.as_json:
        click.echo()
        columns: ColumnsOf[HostVerdictJson] = {
            "ZONE": lambda each: zone_text(each["zone"]),
            "HOST": lambda each: each["host"],
            "VERDICT": lambda each: each["verdict"],
            "SCORE": lambda each: "" if each["score"] is None else f"{each['score']:.3f}",
            "WHY": lambda each: " ".join(map(zone_text, each["reason"].split(" "))),
        }
        print_items(answer["hosts"], columns, right=["SCORE"])
    if answer["chosen"] is None:
        click.get_current_context().exit(1)
