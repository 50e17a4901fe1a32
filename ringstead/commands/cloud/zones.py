"""`ringstead zone`: what a zone holds, of data and of servers, and what would be lost with it.

One ring places both, so one question has one answer: which partitions would fall under a majority (from the ring alone, with
the same code as `ringstead ring lose`), which servers would restart and which would not, which groups would lose their
majority, and what would become of routers and the controller.
"""

from __future__ import annotations

import json
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.hosts import az_list, report_drain
from ringstead.commands.cloud.options import wait_option
from ringstead.commands.cloud.printing import table
from ringstead.commands.cloud.rehearse import rehearse
from ringstead.commands.cloud.servers import state_cell
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.now import Now, cluster_now
from ringstead.commands.output import count_text, zone_text
from ringstead.errors import RingsteadError, UsageError
from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.sizes import short_size_text
from scheduler.requests.hosts import DrainZone, EnableZone, ShowZone

if TYPE_CHECKING:
    from ring.builder.what_if import Loss
    from ring.ring import Ring


@click.group(cls=Group, commands=[az_list, rehearse])
def zone() -> None:
    """Inspect and drain a zone, or preview and rehearse its loss."""


@zone.command(name="show")
@click.argument("name", metavar="ZONE")
@pass_session
def zone_show(session: Session, name: str) -> None:
    """Show a zone's data, servers and volumes."""
    answer = _gather(session, name)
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
    answer = _gather(session, name)
    answer["controllers"] = _controllers_without(answer["zone"], session.data, session.config)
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
    from scheduler.lifecycle.safety.words import listed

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


# ------------------------------------------------------------------------------------------------------------- gathering


def _gather(session: Session, name: str) -> dict[str, Any]:
    """Both halves of the answer. A controller that is away leaves its half unknown, and the other is still told."""
    from scheduler.lifecycle.requests import parse_zone
    from scheduler.placement.resources import zone_name

    wanted = parse_zone(name)
    if wanted is None:
        raise UsageError("name a zone: z2")
    stored = _data_of(wanted, session.data, session.config)
    compute, problem = None, ""
    try:
        compute = session.send(ShowZone(name))
    except UsageError as error:
        problem = str(error)
        if not stored["devices"]:
            raise
    except RingsteadError as error:
        problem = str(error)
    return {"zone": zone_name(wanted), "data": stored, "compute": compute, "compute_problem": problem}


def _controllers_without(name: str, data: Path, config: Path | None) -> dict[str, Any]:
    """No lines in a cluster without nodes, whose controller is in no zone."""
    from proxy.store.store import ObjectStore
    from ringstead.commands.access import cluster_settings, open_cluster, run_command
    from ringstead.health.loss import controllers_without_zone

    settings = cluster_settings(data, config)

    async def ask() -> dict[str, Any]:
        async with open_cluster(settings) as cluster:
            answer = await controllers_without_zone(settings, ObjectStore(cluster), name)
        return {"harmless": answer.may_stop, "lines": [answer.reason] if answer.reason else []}

    is_node = DataDirectory(settings.ring_file.parent).member_file.exists()
    return run_command(ask) if is_node else {"harmless": True, "lines": []}


def _data_of(wanted: tuple[int, int], data: Path, config: Path | None) -> dict[str, Any]:
    """What the ring has in the zone, and what it would mean to lose it."""
    import numpy as np

    from ring.ring import NO_DEVICE
    from ringstead.commands.access import service_settings
    from ringstead.rings.in_force import load_ring

    settings = service_settings(data, config, "controller") if config else _proxy_settings(data)
    ring = load_ring(settings.ring_file)
    devices = [device for device in ring.devices if device is not None and device.kind == "disk"]
    inside = [device for device in devices if (device.region, device.zone) == wanted]
    ids = np.array([device.id for device in inside], dtype=np.int64)
    present = ring.table != NO_DEVICE
    lost = {device.id for device in inside}
    now = Now.assumed(ring)
    with suppress(RingsteadError):  # what the ring says is worth telling without the devices
        now = cluster_now(data, config, for_loss=True) or now
    found: Loss = _loss(ring, lost, now.down)
    return {
        "devices": [{"id": device.id, "name": device.name, "node": device.node} for device in inside],
        "replicas": int(np.count_nonzero(np.isin(ring.table, ids) & present)),
        "replicas_all": int(np.count_nonzero(present)),
        "fragment_bytes": sum(now.census.held_by(number).size_bytes for number in lost) if now.census else None,
        "loss": {
            "partitions": ring.part_count,
            "gone": len(found.gone),
            "below_majority": len(found.below),
            "one_fewer": found.fewer,
            "untouched": found.untouched,
            "repairs": found.repairs,
            "obstacle": found.obstacle,
            "down": now.titles(now.down - lost) if now.asked else None,
            "verdict": now.verdict_without(lost).text,
            "storage_policies": now.bodies_without(lost),
        },
    }


def _proxy_settings(data: Path) -> Any:
    from ringstead.commands.access import Target

    return Target(data).settings()


def _loss(ring: Ring, lost: Collection[int], down: Collection[int]) -> Loss:
    from ring.builder.topology_file import Design, Settings
    from ring.builder.what_if import loss_of
    from ring.topology import Topology

    devices = [device for device in ring.devices if device is not None]
    settings = Settings(part_power=ring.part_power, replicas=ring.replica_count, seed=ring.seed, min_part_hours=0)
    return loss_of(Design(settings, Topology.of(devices)), ring, lost, int(time.time()) // 60, down)
