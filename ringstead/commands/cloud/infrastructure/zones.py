"""`ringstead zone`: what a zone holds, of data and of servers, and what would be lost with it.

One ring places both, so one question has one answer: which partitions would fall under a majority (from the ring alone, with
the same code as `ringstead ring lose`), which servers would restart and which would not, which groups would lose their
majority, and what would become of routers and the controller.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.compute.servers import state_cell
from ringstead.commands.cloud.infrastructure.hosts import az_list, report_drain
from ringstead.commands.cloud.infrastructure.rehearse import rehearse
from ringstead.commands.cloud.options import wait_option
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import count_text, print_table, zone_text
from ringstead.settings.sizes import short_size_text
from ringstead_common.control_characters import escape_unprintable
from scheduler.requests.hosts import DrainZone, EnableZone

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import RoomJson, ZoneContentsJson


@click.group(cls=Group, commands=[az_list, rehearse])
def zone() -> None:
    """Inspect and drain a zone, or preview and rehearse its loss."""


@zone.command(name="show")
@click.argument("name", metavar="ZONE")
@pass_session
def zone_show(session: Session, name: str) -> None:
    """Show a zone's data, servers and volumes."""
    from ringstead.commands.cloud.infrastructure.zone_contents import gather

    answer = gather(session, name)
    if session.as_json:
        click.echo(json.dumps(answer))
        return
    stored = answer["data"]
    compute = answer["compute"]
    click.echo(f"zone {zone_text(answer['zone'])}")
    devices = count_text(len(stored["devices"]), "device")
    line = f"data     {devices}, {stored['replicas']:,} of {stored['replicas_all']:,} replicas of partitions"
    if stored["fragment_bytes"]:
        line += f", about {short_size_text(stored['fragment_bytes'])} of fragments"
    click.echo(line)
    if compute is None:
        click.echo(f"servers  unknown: {answer['compute_problem']}")
        return
    up_count = sum(host["state"] == "up" for host in compute["hosts"])
    click.echo(f"hosts    {len(compute['hosts'])} ({up_count} up)")
    click.echo(f"servers  {len(compute['servers'])}")
    total_bytes = sum(each["size_bytes"] for each in compute["volumes"])
    total = f" ({short_size_text(total_bytes)} in total)" if total_bytes else ""
    click.echo(f"volumes  {len(compute['volumes'])}{total}")
    if compute["servers"]:
        click.echo()
        rows = [
            [each["name"], each["project"], state_cell(each), each["host"], each["group"]]
            for each in compute["servers"]
        ]
        print_table(["SERVER", "PROJECT", "STATE", "HOST", "GROUP"], rows, right=())
    if compute["volumes"]:
        click.echo()
        rows = [
            [each["name"], each["project"], short_size_text(each["size_bytes"]), each["server"]]
            for each in compute["volumes"]
        ]
        print_table(["VOLUME", "PROJECT", "SIZE", "SERVER"], rows, right=["SIZE"])


@zone.command(name="lose")
@click.argument("name", metavar="ZONE")
@pass_session
def zone_lose(session: Session, name: str) -> None:
    """Show the effect of losing a zone.

    It covers objects, servers, disks, routers and controllers, and says which servers would restart where. Nothing is
    changed.
    """
    from ringstead.commands.cloud.infrastructure.zone_contents import controllers_without, gather

    answer = gather(session, name)
    controllers = controllers_without(answer["zone"], session.data, session.config)
    if session.as_json:
        click.echo(json.dumps({**answer, "controllers": controllers}))
        return
    lost = answer["data"]["loss"]
    click.echo(f"without zone {zone_text(answer['zone'])}")
    click.echo("data")
    click.echo(f"  {lost['verdict']}")
    if lost["down"] is None:
        click.echo("  no device answers: this is from the ring alone, as if all other devices were up")
        click.echo("  the effect on objects in storage policies is unknown")
    elif lost["down"]:
        click.echo(f"  including devices that are already down: {', '.join(lost['down'])}")
    if lost["gone"]:
        click.echo(f"  {lost['gone']:,} of {lost['partitions']:,} partitions would have no copy that answers")
    if lost["below_majority"]:
        click.echo(f"  {lost['below_majority']:,} of {lost['partitions']:,} partitions would lose their majority")
    if lost["one_fewer"]:
        click.echo(
            f"  {lost['one_fewer']:,} of {lost['partitions']:,} partitions would keep a majority with fewer replicas"
        )
    if lost["repairs"]:
        click.echo(f"  {lost['repairs']:,} replicas would be rebuilt on the other devices")
    if lost["obstacle"]:
        click.echo(f"  some lost replicas could not be rebuilt: {lost['obstacle']}")
    for line in lost["storage_policies"]:
        click.echo(f"  {line}")
    if answer["compute"] is None:
        _print_part("servers", [f"unknown: {answer['compute_problem']}"])
    else:
        _print_compute(answer["compute"])
    _print_part("controllers", controllers["lines"])


def _print_part(title: str, lines: Collection[str]) -> None:
    """Print a title with its lines indented below it, or nothing if there are no lines."""

    if lines:
        click.echo("\n  ".join((title, *map(escape_unprintable, lines))))


def _print_compute(compute: ZoneContentsJson) -> None:
    """Print what the loss of a zone would do to its servers, volumes and routers."""
    from scheduler.pools.safety.words import listed

    loss = compute.get("loss")  # controllers of earlier releases send none
    running = [each["name"] for each in compute["servers"] if each["state"] in ("active", "paused")]
    server_lines = [f"{len(running):,} would stop"]
    if running:
        server_lines[0] += f": {listed(running)}"
    if loss:
        server_lines += loss["servers"]["lines"]
    _print_part("servers", server_lines)
    for group in compute["groups"]:
        fate = "keeps a majority" if group["majority"] else "LOSES ITS MAJORITY"
        click.echo(f"  group {group['name']} {fate}: {group['left']} of {group['members']} members left")
    click.echo(f"  {_room_text(compute['room'])}")

    ring = compute.get("ring_disks")
    click.echo("volumes outside the ring" if ring else "volumes")
    size_bytes = sum(each["size_bytes"] for each in compute["volumes"])
    size = f", {short_size_text(size_bytes)}" if size_bytes else ""
    click.echo(f"  {len(compute['volumes'])} would be unreachable{size}")
    if ring:
        _print_part("ring disks", ring["lines"] or ["none has a copy there"])
    if loss:
        _print_part("routers and load balancers", loss["routers"]["lines"])


def _room_text(room: RoomJson) -> str:
    """Return the sentence that says whether the other zones can take a zone's servers."""
    has_memory = room["free_memory_mib"] >= room["needed_memory_mib"]
    has_vcpus = room["free_vcpus"] >= room["needed_vcpus"]
    if room["enough"]:
        verdict = "have room for"
    elif has_memory and has_vcpus:
        verdict = "have room in total, but CANNOT TAKE all of"
    else:
        verdict = "DO NOT HAVE ROOM for"
    needed = f"{room['needed_memory_mib']}M and {count_text(room['needed_vcpus'], 'vCPU')} needed"
    free = f"{room['free_memory_mib']}M and {room['free_vcpus']} free"
    return f"the other zones {verdict} them: {needed}, {free}"


@zone.command()
@click.argument("name", metavar="ZONE")
@wait_option
@pass_session
def drain(session: Session, name: str) -> None:
    """Move all servers out of a zone, with their disks. Its hosts take none until `zone enable`."""
    answer = session.send(DrainZone(name))
    report_drain(session, answer, f"zone {zone_text(name)}", wait=session.wait, as_json=session.as_json)


@zone.command()
@click.argument("name", metavar="ZONE")
@pass_session
def enable(session: Session, name: str) -> None:
    """Allow new servers in a zone again."""
    answer = session.send(EnableZone(name))
    session.say(answer, f"{len(answer['hosts'])} hosts in zone {zone_text(name)} take servers")
