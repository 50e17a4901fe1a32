"""`ringstead node list|may-stop`: questions that change nothing."""

from __future__ import annotations

import json
import time
from collections.abc import Set
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import click

from proxy.store.store import ObjectStore
from ringstead.commands.access import cluster_settings, open_cluster, run_command
from ringstead.commands.figures import size_text
from ringstead.commands.node.session import survey, this_node
from ringstead.commands.options import json_option
from ringstead.commands.output import print_table
from ringstead.health import loss
from ringstead.node import maintenance
from ringstead.node.approval import Survey
from ringstead.node.planning import holders
from ringstead.node.record import Member, canonical
from ringstead.settings.config import ProxyConfig
from ringstead.settings.node_list import NodeList
from ringstead_common.waiting import pause

EXIT_NO: Final = 3


@click.command("list")
@json_option
def list_(as_json: bool) -> None:
    """List nodes with their versions, disks and hypervisors."""
    here = this_node()
    found, known = survey(here), here.keys.find()
    placed = holders(found.rings)
    nodes = [_describe(found, member, placed, known.nodes if known else None) for member in found.record.members]
    rollout = found.record.rollout
    approved = [disk for member in rollout.members for disk in member.devices()] if rollout else found.rings[0].disks
    pending = set(approved) != {disk for member in found.record.members for disk in member.devices()}
    moving = rollout is not None or len(found.rings) > 1
    if as_json:
        click.echo(json.dumps({"nodes": nodes, "pending": pending, "moving": moving}))
        return
    own = ("node", "address", "zone", "state", "version")
    host = ("host",) if any(node["host"] for node in nodes) else ()
    classes = ("class",) if any(_class_text(disk) for node in nodes for disk in node["disks"]) else ()
    rows = []
    for node in nodes:
        cells = [*(node[name] or "" for name in own), "yes" if node["controller"] else ""]
        if node["shut_out"]:
            cells[own.index("state")] = "shut out"
        if node["maintenance"]:
            cells[own.index("state")] += ", maintenance"
        cells += [node["host"]] * len(host)
        if not node["disks"]:
            rows.append([*cells, *[""] * (4 + len(classes))])
        for disk in node["disks"]:
            used = "" if disk["used_bytes"] is None else size_text(disk["used_bytes"])
            rows.append([*cells, disk["name"], disk["state"], used, size_text(disk["size_bytes"])])
            rows[-1] += [_class_text(disk)] * len(classes)
            cells = [""] * len(cells)
    left = (*own, "controller", *host, "disk", "disk state")
    print_table((*left, "used", "size", *classes), rows, left=(*left, *classes))
    if moving:
        click.echo("Data is moving; `ringstead rebalance` shows the progress.")
    if pending:
        click.echo("Changes wait for approval: `ringstead node apply`.")


def _class_text(disk: dict[str, Any]) -> str:
    return ", ".join(filter(None, (disk["class"], "bodies only" * disk["bodies_only"])))


def _describe(found: Survey, member: Member, placed: Set[int], nodes: NodeList | None) -> dict[str, Any]:
    report = found.reports.get(member.number)
    return {
        "node": member.name,
        "address": member.place.address,
        "zone": member.place.zone_name,
        "state": "up" if report else "down",
        "maintenance": member.number in found.maintenance,
        "shut_out": nodes is not None and nodes.has_shut_out(member.number),
        "version": report and report.version,
        "controller": report and report.controller,
        "host": found.host_state(member),
        "disks": [
            {
                "name": disk.name,
                "state": found.disk_state(disk, placed),
                "used_bytes": (figures := found.devices.get(disk.id)) and figures.log_live_bytes + figures.blob_bytes,
                "size_bytes": round(disk.weight * 1e9),
                "class": disk.device_class or None,
                "bodies_only": disk.bodies_only,
            }
            for disk in member.disks
        ],
    }


@click.command("may-stop")
@click.argument("name", metavar="[NODE]", required=False)
@click.option(
    "--wait", "wait_s", type=click.IntRange(0), default=0, metavar="SECONDS", help="Wait this long for a yes."
)
@click.option(
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Settings of a service, on a machine that runs `ringstead serve`.",
)
@click.option("--power-off", is_flag=True, help="Judge the whole machine, with its guests, routers and controller.")
@json_option
def may_stop(name: str | None, wait_s: int, config: Path | None, as_json: bool, power_off: bool = False) -> None:
    """Check whether a node can be stopped safely now.

    Safely means without harm to clients or data. NODE is this one by default. The answer is about stopping its services,
    which leaves guests running. Before you switch the machine off or reboot it, add --power-off.

    Exit codes: 0 yes, 3 no. It reserves nothing: ask for one node at a time.
    """
    settings = this_node().proxy() if config is None else cluster_settings(Path(), config)
    name = canonical(name or settings.node)
    answer = maintenance.wait_for_permission(
        lambda: run_command(lambda: _permission(settings, name, power_off=power_off)),
        wait_s,
        now_s=time.monotonic,
        pause=pause,
        on_waiting=lambda reason: click.echo(f"waiting: {reason}", err=True),
    )
    if as_json:
        click.echo(json.dumps({"node": name, **asdict(answer)}))
    else:
        verb = "power off" if power_off else "stop"
        click.echo(f"{f'Yes, {name} may {verb}' if answer.may_stop else f'No, do not {verb} {name}'}: {answer.reason}.")
        for line in answer.details:
            click.echo(f"  {line}")
    click.get_current_context().exit(0 if answer.may_stop else EXIT_NO)


async def _permission(settings: ProxyConfig, name: str, *, power_off: bool) -> maintenance.Permission:
    async with open_cluster(settings) as cluster:
        return await loss.may_stop(settings, ObjectStore(cluster), [name], power_off=power_off)


COMMANDS: Final = (list_, may_stop)
