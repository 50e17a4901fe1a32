"""`ringstead zone`: what a zone holds, of data and of servers, and what would be lost with it.

One ring places both, so one question has one answer: which partitions would fall under a majority (from the ring alone, with
the same code as `ringstead ring lose`), which servers would restart and which would not, which groups would lose their
majority, and what would become of routers and the controller.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any

import click

from ringstead.commands.cloud.compute.servers import state_cell
from ringstead.commands.cloud.infrastructure.hosts import az_list, report_drain
from ringstead.commands.cloud.infrastructure.rehearse import rehearse
from ringstead.commands.cloud.options import wait_option
from ringstead.commands.cloud.printing import table
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import count_text, zone_text
from ringstead.settings.sizes import short_size_text
from scheduler.requests.hosts import DrainZone, EnableZone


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
    data_part, compute = answer["data"], answer["compute"]
    click.echo(f"zone {zone_text(answer['zone'])}")
    click.echo(
        f"data     {count_text(len(data_part['devices']), 'device')}, "
        f"{data_part['replicas']:,} of {data_part['replicas_all']:,} replicas of partitions"
        + (f", about {short_size_text(size)} of fragments" if (size := data_part["fragment_bytes"]) else "")
    )
    if compute is None:
        click.echo(f"servers  unknown: {answer['compute_problem']}")
        return
    click.echo(f"hosts    {len(compute['hosts'])} ({sum(host['state'] == 'up' for host in compute['hosts'])} up)")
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
        table(["SERVER", "PROJECT", "STATE", "HOST", "GROUP"], rows)
    if compute["volumes"]:
        click.echo()
        rows = [
            [each["name"], each["project"], short_size_text(each["size_bytes"]), each["server"]]
            for each in compute["volumes"]
        ]
        table(["VOLUME", "PROJECT", "SIZE", "SERVER"], rows, right=["SIZE"])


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
    answer["controllers"] = controllers_without(answer["zone"], session.data, session.config)
    if session.as_json:
        click.echo(json.dumps(answer))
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
    _print_part("controllers", answer["controllers"]["lines"])


def _print_part(title: str, lines: Collection[str]) -> None:
    from ringstead.processes.findings import printable

    if lines:
        click.echo("\n  ".join((title, *map(printable, lines))))


def _print_compute(compute: dict[str, Any]) -> None:
    """Controllers of earlier releases give no `loss`."""
    from scheduler.pools.safety.words import listed

    loss = compute.get("loss")
    running = [each["name"] for each in compute["servers"] if each["state"] in ("active", "paused")]
    stopped = f"{len(running):,} would stop" + (f": {listed(running)}" if running else "")
    _print_part("servers", [stopped, *(loss["servers"]["lines"] if loss else ())])
    for group in compute["groups"]:
        fate = "keeps a majority" if group["majority"] else "LOSES ITS MAJORITY"
        click.echo(f"  group {group['name']} {fate}: {group['left']} of {group['members']} members left")
    room = compute["room"]
    enough = "have room for" if room["enough"] else "DO NOT HAVE ROOM for"
    if not room["enough"] and all(room[f"free_{unit}"] >= room[f"needed_{unit}"] for unit in ("memory_mib", "vcpus")):
        enough = "have room in total, but CANNOT TAKE all of"
    click.echo(
        f"  the other zones {enough} them: {room['needed_memory_mib']}M and "
        f"{count_text(room['needed_vcpus'], 'vCPU')} needed, {room['free_memory_mib']}M and {room['free_vcpus']} free"
    )
    ring = compute.get("ring_disks")
    click.echo("volumes outside the ring" if ring else "volumes")
    size_bytes = sum(each["size_bytes"] for each in compute["volumes"])
    click.echo(
        f"  {len(compute['volumes'])} would be unreachable" + (f", {short_size_text(size_bytes)}" if size_bytes else "")
    )
    if ring:
        _print_part("ring disks", ring["lines"] or ["none has a copy there"])
    _print_part("routers and load balancers", loss["routers"]["lines"] if loss else ())


@zone.command()
@click.argument("name", metavar="ZONE")
@wait_option
@pass_session
def drain(session: Session, name: str) -> None:
    """Move all servers out of a zone, with their disks. Its hosts take none until `zone enable`."""
    report_drain(
        session, session.send(DrainZone(name)), f"zone {zone_text(name)}", wait=session.wait, as_json=session.as_json
    )


@zone.command()
@click.argument("name", metavar="ZONE")
@pass_session
def enable(session: Session, name: str) -> None:
    """Allow new servers in a zone again."""
    answer = session.send(EnableZone(name))
    session.say(answer, f"{len(answer['hosts'])} hosts in zone {zone_text(name)} take servers")
