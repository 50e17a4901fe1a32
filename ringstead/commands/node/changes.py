"""`ringstead node plan|apply|drain|set-class|leave`: changes that move data. Each shows its plan and asks first."""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, TypeVar

import click

from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ring.device_classes import class_text, weight_of
from ring.topology import Device
from ringstead.commands.figures import parse_rate, size_text
from ringstead.commands.move_conditions import follow_move
from ringstead.commands.node.admission import KNOWS_KEY, shut_out_dead
from ringstead.commands.node.session import (
    change_record,
    connected,
    has_active_controller,
    survey,
    takes_classes,
    this_node,
)
from ringstead.commands.options import DEVICE_CLASS, RateCommand, bodies_only_option, json_option
from ringstead.commands.output import count_text, print_note, print_table, zone_text
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node.approval import Survey
from ringstead.node.controllers.choice import AUTOMATIC
from ringstead.node.controllers.roles import settle
from ringstead.node.planning import Change, warnings
from ringstead.node.record import NO_CLASSES_YET, Member
from ringstead.node.registry import Registry
from ringstead.node.state import Node
from ringstead.rings.files import RingFiles
from ringstead.rings.in_force import load_generations
from ringstead.rings.policy_advice import suggestion
from ringstead.rings.progress_text import BALANCING, DEFAULT_RATES, progress_lines
from ringstead_common.duration_text import short_duration
from ringstead_common.waiting import polls

F = TypeVar("F", bound=Callable[..., Any])
_POLL_S: Final = 1.0
_STARTING_POLLS: Final = 10
"""How often a new disk is looked for: its process starts some seconds after `add-disk`."""
_NOTHING: Final = "Nothing to change: the ring has all nodes and disks."
_disk_option = click.option("--disk", metavar="NAME", help="Only this disk of the node.")


def _approval_options(function: F) -> F:
    function = click.option("--wait", is_flag=True, help="Show progress until all data has moved.")(function)
    function = click.option("--rate", metavar="RATE", help="Limit for the whole cluster, as 50MB/s.")(function)
    return click.option("-y", "--yes", is_flag=True, help="Show the plan, but don't ask.")(function)


@click.command()
@json_option
def plan(as_json: bool) -> None:
    """Show what `node apply` would move; nothing changes."""
    node = this_node()
    found = survey(node, removing=True)
    change = found.change_to(found.record.members, balance_groups=True)
    described = None if change is None else _describe(node, found, change, None)
    if as_json:
        click.echo(json.dumps({"plan": described}))
    elif described is None:
        click.echo(_NOTHING)
    else:
        _print(described)


@click.command(cls=RateCommand)
@_approval_options
def apply(yes: bool, rate: str | None, wait: bool) -> None:
    """Approve changes of nodes and disks, and move data. It shows the plan first."""
    node = this_node()
    for _ in islice(polls(math.inf, _POLL_S), _STARTING_POLLS + 1):
        found = survey(node, removing=True)
        if not any(member.number in found.reports for member, _ in found.missing(found.record.members)):
            break
    change = _carry_out(node, found, found.record.members, yes, rate, balance_groups=True)
    if wait:
        _wait(node)
        _wait_for_controllers(node)
    if change is not None and (advice := suggestion(found.policies, change.end)):
        click.echo(advice)


@click.command(cls=RateCommand)
@click.argument("name", metavar="NODE")
@_disk_option
@click.option("--undo", is_flag=True, help="Let it hold data again.")
@_approval_options
def drain(name: str, disk: str | None, undo: bool, yes: bool, rate: str | None, wait: bool) -> None:
    """Move all data off a running NODE. It keeps serving clients."""
    node = this_node()
    found = survey(node)
    member = found.record.member(name)
    chosen = member.disks_named(disk)
    _carry_out(node, found, found.drained(member, chosen, undo=undo), yes, rate)
    if wait:
        _wait(node)
        for _ in polls(math.inf, 5 * _POLL_S):
            if undo or not survey(node).holds_data(chosen):
                break
            click.echo("the old copies are being removed")
    if not undo:
        words = f"{member.name} --disk {disk}" if disk else member.name
        click.echo(f"{'Now' if wait else 'When it is drained,'} `ringstead node leave {words}` takes it out.")


@click.command("set-class", cls=RateCommand)
@click.argument("name", metavar="NODE")
@click.argument("device_class", type=DEVICE_CLASS)
@_disk_option
@bodies_only_option
@_approval_options
def set_class(
    name: str, device_class: str, disk: str | None, bodies_only: bool | None, yes: bool, rate: str | None, wait: bool
) -> None:
    """Set the class of the disks of NODE. Storage policies can be limited to a class."""
    node = this_node()
    if not takes_classes(node):
        raise RingsteadError(NO_CLASSES_YET)
    found = survey(node)
    member = found.record.member(name)
    _carry_out(node, found, found.classified(member, member.disks_named(disk), device_class, bodies_only), yes, rate)
    if wait:
        _wait(node)


@click.command(cls=RateCommand)
@click.argument("name", metavar="NODE")
@_disk_option
@click.option("--dead", is_flag=True, help="It is lost for good: copy its data from the other replicas.")
@_approval_options
def leave(name: str, disk: str | None, dead: bool, yes: bool, rate: str | None, wait: bool) -> None:
    """Take a drained or dead NODE out of the cluster. If it still runs, it stops. The others shut it out."""
    node = this_node()
    found = survey(node, removing=True)
    member = found.record.member(name)
    members = found.without(member, disk, dead=dead)
    controllers = [number for number, report in found.reports.items() if report.controller]
    stays_automatic = node.assignment.failover == AUTOMATIC and sum(bool(one.disks) for one in members) >= 3
    if not disk and controllers == [member.number]:
        click.echo(f"Warning: {member} runs the only controller; set run_controller = true on another node.")
    elif not disk and not stays_automatic and has_active_controller(node, member):
        click.echo(
            f"Warning: {member} has the active controller; afterwards, run `ringstead controller promote` on a standby."
        )
    _carry_out(node, found, members, yes, rate)
    if not disk and member.number not in (node.member.number, *found.reports):  # one that runs stops by itself first
        shut_out_dead(node, member)
    elif not disk and node.tls.node_list.exists():
        print_note(f"the other nodes shut {member.name} out within a minute. {KNOWS_KEY}")
    if wait:
        _wait(node)
    click.echo(f"{f'{disk} of {member}' if disk else member} has left the cluster.")


def _carry_out(
    node: Node, found: Survey, members: tuple[Member, ...], yes: bool, rate: str | None, *, balance_groups: bool = False
) -> Change | None:
    bytes_per_s = None if rate is None else parse_rate(rate)
    change = found.plan(members, balance_groups=balance_groups)
    if change is None and members == found.record.members:
        click.echo(_NOTHING)
        return None
    if change is None:
        click.echo("No data moves.")
    else:
        _print(_describe(node, found, change, bytes_per_s))
    if not yes and not (sys.stdin.isatty() and click.confirm("Go ahead?")):
        raise RingsteadError("nothing was changed; --yes approves the plan")
    record = change_record(node, lambda stored: found.approved(stored, members, change))
    if change is not None:
        found.begin(record, change, node.directory.ring_file, bytes_per_s)
        when = "after the move that is under way" if change.now is change.before else "in the background"
        click.echo(f"Approved. Data moves {when}; `ringstead rebalance` shows the progress.")
    return change


def _describe(node: Node, found: Survey, change: Change, bytes_per_s: float | None) -> dict[str, Any]:
    before, end = change.before, change.end
    moved = found.moves(end)
    orders = RingFiles(node.directory.ring_file).state().orders
    rate = bytes_per_s or orders.bytes_per_s or DEFAULT_RATES[0]
    old, new = ({device.id: device for device in ring.disks} for ring in (before, end))
    disks = [
        {
            "address": device.node,
            "zone": f"r{device.region}z{device.zone}",
            "disk": device.name,
            "change": _change_text(old.get(number), new.get(number)),
            "partitions_before": int((before.table == number).sum()),
            "partitions_after": int((end.table == number).sum()),
            "receives_bytes": moved.into.get(number, 0.0),
            "bytes_after": moved.held_after.get(number, 0.0),
        }
        for number, device in sorted((old | new).items())
    ]
    return {
        "disks": disks,
        "copies_before": before.replica_count,
        "copies_after": end.replica_count,
        "steps": change.step_count,
        "bytes": moved.size_bytes,
        "fragment_bytes": moved.fragment_bytes,
        "balances_groups": end.balanced_groups and not before.balanced_groups,
        "bytes_per_s": rate,
        "duration_s": moved.duration_s(rate, orders.device_bytes_per_s or DEFAULT_RATES[1]),
        "warnings": warnings(change) + found.too_small(change, moved) + found.policy_warnings(change),
    }


def _change_text(old: Device | None, new: Device | None) -> str:
    if old is None or new is None:
        return "removed" if new is None else "added"
    if not weight_of(new):
        return "drained"
    return "" if class_text(old) == class_text(new) else f"now {class_text(new) or 'without a class'}"


def _print(plan: dict[str, Any]) -> None:
    names = ("address", "zone", "disk", "change")
    rows = [
        [
            *(zone_text(disk[name]) if name == "zone" else disk[name] for name in names),
            f"{disk['partitions_before']:,} -> {disk['partitions_after']:,}",
            size_text(disk["receives_bytes"]),
            size_text(disk["bytes_after"]),
        ]
        for disk in plan["disks"]
    ]
    print_table((*names, "partitions", "receives", "then holds"), rows, left=names)
    if plan["copies_before"] != plan["copies_after"]:
        click.echo(f"Copies of everything: {plan['copies_before']:g} -> {plan['copies_after']:g}.")
    if plan["balances_groups"]:
        click.echo(BALANCING)
    if plan["fragment_bytes"]:
        click.echo(f"Fragments of storage policies make up {size_text(plan['fragment_bytes'])} of what moves.")
    if plan["steps"] or plan["fragment_bytes"]:
        click.echo(
            f"{size_text(plan['bytes'])} to copy in {count_text(plan['steps'] or 1, 'step')}: about "
            f"{short_duration(plan['duration_s'])} at {size_text(plan['bytes_per_s'])}/s, and a minute for each step."
        )
    else:
        click.echo("No data moves.")
    for warning in plan["warnings"]:
        click.echo(f"Warning: {warning}.")


def _wait_for_controllers(node: Node) -> None:
    """Failover becomes automatic when the data has reached a third node."""

    async def wait(registry: Registry, cluster: Cluster) -> str:
        members, configured = (
            (await registry.read()).members,
            node.settings.tables.get("controller", {}).get("failover", ""),
        )
        return await settle(ObjectStore(cluster), members, node.directory.key_file, configured)

    if node.assignment.failover == AUTOMATIC or not node.refreshed().assignment.failover:
        return
    if problem := connected(node, wait):
        click.echo(f"Warning: {problem}; see `ringstead controller status`.")
    elif node.refreshed().assignment.failover == AUTOMATIC:
        click.echo("The controllers now fail over automatically.")


def _wait(node: Node) -> None:
    """Wait until the last step is done, or this node has left. Interrupting this does not stop the move."""
    settings, generations = node.proxy(), load_generations(node.directory.ring_file)
    said = ""
    moves = follow_move(settings, generations)
    for _ in polls(math.inf, _POLL_S):
        if node.left_file.exists():
            return
        found = next(moves)
        text = progress_lines(found)
        if not found.under_way:
            try:
                record = connected(node, lambda registry, _: registry.read())
            except ClusterDown as error:
                text = str(error)
            else:
                if record.rollout is None and found.epochs[0] >= record.epoch:
                    click.echo("All data is in place.")
                    return
                text = said
        if text != said:
            click.echo(text)
            said = text


COMMANDS: Final = (plan, apply, drain, set_class, leave)
