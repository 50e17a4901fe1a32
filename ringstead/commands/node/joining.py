"""`ringstead node init|join|token|replace|add-disk|replace-disk`: bringing machines and disks into a cluster."""

from __future__ import annotations

import dataclasses
import ipaddress
import json
import re
import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from proxy.store.storage_classes.policy_table import PolicyTable
from ring.device_classes import class_text
from ring.topology import ZONE_MAX
from ringstead.commands.access import run_command
from ringstead.commands.cluster.replacing import warn_of_replacements
from ringstead.commands.node.admission import shut_out_dead
from ringstead.commands.node.running import start_and_say
from ringstead.commands.node.session import (
    change_record,
    connected,
    has_active_controller,
    survey,
    takes_classes,
    this_node,
)
from ringstead.commands.options import DEVICE_CLASS, json_option
from ringstead.errors import RingsteadError, UsageError
from ringstead.node import creation, launch
from ringstead.node.compute import HostCheck
from ringstead.node.disks import Classes, check_disks, describe, detect_class
from ringstead.node.kept_disks import holds_device
from ringstead.node.location import node_file
from ringstead.node.planning import ring_of_equals
from ringstead.node.record import DISKS_MAX, NO_CLASSES_YET, Member, Place, Record, canonical, without_classes
from ringstead.node.settings import merged
from ringstead.node.state import Node
from ringstead.node.tokens import Token
from ringstead.one_machine.layout import PART_POWER, DataDirectory
from ringstead.rings.policy_advice import suggestion
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.text import plain_utf8, toml_document

F = TypeVar("F", bound=Callable[..., Any])
_PATH: Final = click.Path(path_type=Path, resolve_path=True)
_TOKEN_BYTES_MAX: Final = 4096
_NODE_PORT: Final = 6200
_APPLY: Final = "`ringstead node apply` on any node shows the plan and moves data."
_folders_option = click.option("--allow-folders", is_flag=True, help="Accept folders that are not on separate disks.")
_class_option = click.option(
    "--device-class", type=DEVICE_CLASS, help="The class of these disks.  [as the kernel reports each]"
)
_records_option = click.option(
    "--records-on",
    type=click.Choice(["ssd", "hdd"]),
    help="Keep records and listings on this class; the other disks hold only bodies of storage policies.",
)
bridge_option = click.option(
    "--bridge", "bridges", multiple=True, metavar="NAME", help="A bridge that servers may be on; may be repeated."
)


def _machine_options(function: F) -> F:
    options = (
        click.option("--address", required=True, metavar="IP", help="Where other nodes reach this machine."),
        click.option("--zone", required=True, metavar="ZONE", help="Its failure domain: z1, or r2z1 in region 2."),
        click.option("--port", type=int, help="Port of S3 and Swift.  [8080]"),
        click.option("--api-port", type=int, help="Port of the console and the OpenStack APIs.  [the next one]"),
        click.option(
            "--node-port",
            type=click.IntRange(1, 65535 - DISKS_MAX),
            default=_NODE_PORT,
            show_default=True,
            help="First port for other nodes; each disk takes one more.",
        ),
        click.option("--listen", metavar="IP", help="Address for clients.  [all]"),
        click.option("--hostname", "hostnames", multiple=True, help="Another name for the HTTPS certificate."),
        click.option("--workers", type=int, help="Processes that serve S3 and Swift.  [2]"),
        click.option(
            "--controller/--no-controller",
            "run_controller",
            default=None,
            help="Always, or never, run a controller of servers here.  [on the first node; with hosts, on three]",
        ),
        click.option("--compute", is_flag=True, help="Run servers on this machine, through its libvirt."),
        bridge_option,
        click.option(
            "--state", "state_dir", type=click.Path(resolve_path=True), help="Folder for keys, ring and logs."
        ),
        click.option("--set", "assignments", multiple=True, metavar="SERVICE.NAME=VALUE", help="A service's setting."),
        _folders_option,
        _class_option,
        _records_option,
        click.option("--no-start", is_flag=True, help="Only write the files."),
        json_option,
    )
    for option in reversed(options):
        function = option(function)
    return function


@click.command()
@click.argument("disks", nargs=-1, type=_PATH, metavar="DISK...")
@_machine_options
@click.option("--from", "data", type=_PATH, metavar="DIR", help="Convert the stopped cluster of `ringstead up` in DIR.")
@click.option("--replicas", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of replicas.")
@click.option("--part-power", type=click.IntRange(6, 14), help="2^N partitions; about 100 for each disk.  [12]")
def init(
    data: Path | None, replicas: int, part_power: int | None, no_start: bool, as_json: bool, **options: Any
) -> None:
    """Make this machine the first node of a new cluster. It prints the commands for the next machines.

    Each DISK is the mount point of an empty local disk.
    """
    hosts: list[HostCheck] = []
    request = _request(hosts.append, **options)
    if data is not None:
        if request.disks or part_power or options["state_dir"]:
            raise UsageError(
                "--from keeps the cluster's folder, devices and partitions: no DISK, --state or --part-power"
            )
        if request.classes != Classes():
            raise UsageError("--from keeps the classes of the devices; `ringstead node set-class` changes them later")
        node, tokens = creation.convert(request, DataDirectory(data), replicas)
    elif request.disks:
        node, tokens = creation.found(request, replicas, part_power or PART_POWER)
    else:
        raise UsageError("name at least one DISK: the mount point of an empty disk")
    _start(node, hosts, no_start, as_json, tokens=[token.text() for token in tokens])
    if not as_json:
        click.echo(f"Keys of the user admin: {node.directory.credentials_file}")
        keys = shlex.quote(str(node.directory.credentials_file))
        click.echo(f"To work in their project: . {keys}; export RINGSTEAD_PROJECT=admin")
        click.echo("\nOn the next machines, within an hour (each token works once):\n")
        for zone, token in enumerate(tokens, request.place.zone + 1):
            click.echo(_join_command(token, f"z{zone}", node, no_start=no_start))
        click.echo(f"\nThen {_APPLY}")
        if advice := suggestion(PolicyTable(), ring_of_equals(node.member, len(tokens) + 1, replicas)):
            click.echo(f"\nOnce {len(tokens) + 1} machines like this one are in {len(tokens) + 1} zones:\n{advice}")


@click.command()
@click.argument("token")
@click.argument("disks", nargs=-1, type=_PATH, metavar="DISK...")
@_machine_options
def join(token: str, no_start: bool, as_json: bool, **options: Any) -> None:
    """Make this machine a node of the cluster that printed TOKEN. With `-`, TOKEN is read from standard input.

    A host for servers (--compute) needs no DISK. With the token of `node replace --keep-disks`, a DISK may hold one of
    that node's devices.
    """
    hosts: list[HostCheck] = []
    request = _request(hosts.append, **options)
    if not request.disks and not options["compute"]:
        raise UsageError("name at least one DISK, or give --compute for a host without disks")
    if token == "-":
        token = plain_utf8(sys.stdin.buffer.read(_TOKEN_BYTES_MAX)).decode(errors="replace")
    parsed = Token.parse(token)
    empty = [path for path in request.disks if not holds_device(path)]
    request = dataclasses.replace(request, on_note=say_note)
    node = run_command(lambda: creation.join(request, parsed))
    _start(node, hosts, no_start, as_json)
    if not as_json:
        _say_disks(node, empty)


@click.command()
@json_option
def token(as_json: bool) -> None:
    """Print a join command for one more machine. It is valid for an hour."""
    node = this_node()
    made = _invite(node, replaces=0)
    click.echo(json.dumps({"token": made.text()}) if as_json else _join_command(made, "ZONE", node).strip())


@click.command()
@click.argument("name", metavar="NODE")
@click.option(
    "--keep-disks", is_flag=True, help="Only its system is new: it keeps its name, address, zone and data disks."
)
@json_option
def replace(name: str, keep_disks: bool, as_json: bool) -> None:
    """Print the join command that replaces a dead NODE. The new machine may have the same address or another.

    The old machine is shut out at once. If it comes back instead, `node admit` accepts it again.
    """
    node = this_node()
    found = survey(node)
    dead = found.record.member(name)
    if dead.number in found.reports or any(found.devices.get(disk.id) for disk in dead.disks):
        instead = "stop it first" if keep_disks else f"join the new machine, then `ringstead node drain {dead.name}`"
        raise RingsteadError(f"{dead} is running; {instead}")
    if dead.number == node.member.number:
        raise UsageError(f"{dead} is this node; run the command on one that works")
    controller = node.assignment.failover != "automatic" and has_active_controller(node, dead)
    made = _invite(node, replaces=dead.number, keeps=keep_disks)
    shut_out_dead(node, dead)
    if as_json:
        click.echo(json.dumps({"token": made.text()}))
        return
    command = _join_command(made, dead.place.zone_name, node if found.host_state(dead) else None, controller=controller)
    if keep_disks:
        at = dead.place
        address = at.address if at.port == _NODE_PORT else f"{at.address} --node-port {at.port}"
        click.echo(f"On the new system of {dead}, with its data disks mounted, within an hour:\n")
        click.echo(command.replace("ADDRESS", address))
    else:
        click.echo(f"On the machine that replaces {dead}, within an hour:\n\n{command}\n\nThen {_APPLY}")
    if controller:
        click.echo(
            f"{dead.name} ran the active controller. Servers can't be managed until you run "
            "`ringstead controller promote` on the new machine or on a standby."
        )


@click.command("add-disk")
@click.argument("disks", nargs=-1, required=True, type=_PATH, metavar="DISK...")
@_folders_option
@_class_option
@_records_option
def add_disk(disks: Sequence[Path], allow_folders: bool, device_class: str | None, records_on: str | None) -> None:
    """Give this node more disks."""
    node = this_node(stay_root=True)
    _take(node, disks, list(node.disk_paths().values()), allow_folders)
    described = describe(disks, Classes(device_class, records_on))
    if not takes_classes(node):
        if device_class:
            raise RingsteadError(NO_CLASSES_YET)
        described = without_classes(described)

    def add(record: Record) -> Record:
        served = [disk.port for disk in node.member.disks]
        return record.with_disks(record.member(node.member.name), described, served)

    member = change_record(node, add).member(node.member.name)
    added = member.disks[-len(disks) :]
    for disk, path in zip(added, disks, strict=True):
        node.attach(disk.name, path)
        click.echo(f"{path} is the disk {disk.name} of {node.member}.")
    _say_classes(member)
    click.echo(_APPLY)


@click.command("replace-disk")
@click.argument("name")
@click.argument("disk", type=_PATH)
@_folders_option
def replace_disk(name: str, disk: Path, allow_folders: bool) -> None:
    """Replace this node's failed disk NAME with an empty DISK. The new disk is filled from the other copies."""
    node = this_node(stay_root=True)
    (replaced,) = node.member.disks_named(name)
    others = node.disk_paths()
    old = others.pop(name)
    if old != disk and (old / "device.json").exists():
        raise UsageError(f"{name} is still at {old}; unmount it first, or use `node add-disk` and `node drain --disk`")
    _take(node, [disk], list(others.values()), allow_folders)
    warn_of_replacements(node.proxy(), name, others)
    node.attach(name, disk, replacement=True)
    click.echo(f"{disk} is now {name}. It is filled from the other copies; `ringstead status` shows when that is done.")
    detected = detect_class(disk.stat().st_dev)
    if replaced.device_class and detected not in ("", replaced.device_class):
        click.echo(
            f"It keeps the class {replaced.device_class}, though the kernel reports {detected}; "
            f"`ringstead node set-class {node.member.name} {detected} --disk {name}` changes that."
        )


def say_note(text: str) -> None:
    """Print a note beside the command's output, which may be JSON."""
    click.echo(f"note: {escape_unprintable(text)}", err=True)


def _say_disks(node: Node, empty: Sequence[Path]) -> None:
    old = {name: path for name, path in node.disk_paths().items() if path not in empty}
    for name, path in old.items():
        if path.exists():
            click.echo(f"{path} is the disk {name} again.")
        else:
            click.echo(f"The disk {name} is missing, and stays down; `ringstead node replace-disk` replaces it.")
    if empty:
        whose = "Its new disks" if old else "Its disks"
        click.echo(f"{whose} hold nothing yet. When all new machines have joined, {_APPLY}")


def _say_classes(member: Member) -> None:
    if classes := [f"{device.name} ({class_text(device)})" for device in member.devices() if class_text(device)]:
        click.echo(f"Device classes: {', '.join(classes)}; `ringstead node set-class` changes them.")


def _take(node: Node, disks: Sequence[Path], in_use: Sequence[Path], allow_folders: bool) -> None:
    check_disks(disks, in_use, allow_folders=allow_folders)
    launch.hand_over(node, disks)
    launch.become_owner(node)


def _invite(node: Node, replaces: int, *, keeps: bool = False) -> Token:
    made = creation.new_token(node)
    connected(node, lambda registry, _: registry.invite(made.secret, replaces, keeps=keeps))
    return made


def _join_command(
    token: Token, zone: str, like: Node | None, *, controller: bool = False, no_start: bool = False
) -> str:
    """Return the command that a new machine runs to join.

    If `like` is a host, the new machine becomes one with the same bridges.
    """
    options = ""
    if like is not None and like.settings.config.run_compute:
        options = " --compute" + "".join(f" --bridge {name}" for name in like.compute().bridges)
    if controller:
        options += " --controller"
    if no_start:
        options += " --no-start"
    return f"  ringstead node join {token.text()} --address ADDRESS --zone {zone}{options} DISK..."


def _start(node: Node, hosts: Sequence[HostCheck], no_start: bool, as_json: bool, **more: object) -> None:
    if as_json:
        if not no_start:
            launch.start(node)
            launch.await_host(node)
        shown = {
            "node": node.member.name,
            "endpoint": node.url(node.settings.config.port),
            "ca": str(node.tls.authority),
            **({"hypervisor": hosts[0].hypervisor} if hosts else {}),
        }
        click.echo(json.dumps({**shown, "state": str(node.directory.path), **more}))
        return
    if no_start:
        click.echo(f"{node.member} is set up; `ringstead node start` or `ringstead node run` starts it.")
    else:
        start_and_say(node)
    for host in hosts:
        click.echo(host.text)
    _say_classes(node.member)
    click.echo(f"Settings: {node.settings.file}\nCA certificate for clients: {node.tls.authority}")


def _request(
    on_host: Callable[[HostCheck], None],
    address: str,
    zone: str,
    node_port: int,
    disks: Sequence[Path],
    allow_folders: bool,
    assignments: Sequence[str],
    hostnames: Sequence[str],
    compute: bool,
    bridges: Sequence[str],
    device_class: str | None,
    records_on: str | None,
    **settings: Any,
) -> creation.Request:
    given = {
        name: value for name, value in {**settings, "hostnames": list(hostnames) or None}.items() if value is not None
    }
    if given.get("run_controller") is False:
        given["standby_controller"] = False
    if bridges and not compute:
        raise UsageError("--bridge is for a host: add --compute")
    if compute:
        given |= {"run_compute": True, "compute": {"bridges": list(dict.fromkeys(bridges))}}
    place = Place(parse_address(address, "--address"), node_port, *_zone(zone))
    return creation.Request(
        node_file(),
        place,
        disks,
        allow_folders,
        merged(given, *map(parse_assignment, assignments)),
        on_host,
        Classes(device_class, records_on),
    )


def parse_address(text: str, what: str) -> str:
    """A node's address in its one spelling. `what` names it in the error. Raises UsageError."""
    try:
        address = ipaddress.ip_address(canonical(text))
    except ValueError:
        raise UsageError(f"{what} {text!r} is not an IP address; nodes don't look up names") from None
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise UsageError(f"{what} {text} is not an address at which other nodes can reach this machine")
    return str(address)


def _zone(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(?:r([0-9]{1,5})z|z)?([0-9]{1,5})", text.strip().lower())
    if match is None or max(int(match[1] or 1), int(match[2])) > ZONE_MAX:
        raise UsageError(f"--zone {text!r}: zones have numbers up to {ZONE_MAX}; write z1, or r2z1 with a region")
    return int(match[1] or 1), int(match[2])


def parse_assignment(text: str) -> dict[str, Any]:
    """SERVICE.NAME=VALUE. A value that is not TOML is a text."""
    match = re.fullmatch(r"\s*(\w+)\.(\w+)\s*=(.*)", text)
    if match is None:
        raise UsageError(f"--set {text!r}: write it like proxy.s3_region=eu-1")
    try:
        value = toml_document(f"value = {match[3]}")["value"]
    except ValueError:
        value = match[3].strip()
    return {match[1]: {match[2]: value}}


COMMANDS: Final = (init, join, token, replace, add_disk, replace_disk)
