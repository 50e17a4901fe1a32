"""`ringstead node list|may-stop`: questions that change nothing."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.census import THOROUGH_S_MAX, CensusTaker
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.commands.access import cluster_settings, open_cluster, run_command
from ringstead.commands.figures import size_text
from ringstead.commands.node.session import survey, this_node
from ringstead.commands.options import json_option
from ringstead.commands.output import print_table
from ringstead.errors import ClusterDown, UsageError
from ringstead.node import maintenance
from ringstead.node.approval import Survey
from ringstead.node.planning import holders
from ringstead.node.protocol import ask_reports
from ringstead.node.record import Member, canonical
from ringstead.node.registry import Registry
from ringstead.processes.control import ask, control_path
from ringstead.processes.ring_disks import health_of, is_host, local_news
from ringstead.settings.config import ProxyConfig

EXIT_NO: Final = 3


@click.command("list")
@json_option
def list_(as_json: bool) -> None:
    """List nodes with their versions, disks and hypervisors."""
    found = survey(this_node())
    placed = holders(found.rings)
    nodes = [_describe(found, member, placed) for member in found.record.members]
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


def _describe(found: Survey, member: Member, placed: Set[int]) -> dict[str, Any]:
    report = found.reports.get(member.number)
    return {
        "node": member.name,
        "address": member.place.address,
        "zone": member.place.zone_name,
        "state": "up" if report else "down",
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
@json_option
def may_stop(name: str | None, wait_s: int, config: Path | None, as_json: bool) -> None:
    """Check whether a node can be stopped safely now.

    Safely means without harm to clients or data. NODE is this one by default.

    Exit codes: 0 yes, 3 no. It reserves nothing: ask for one node at a time.
    """
    settings = this_node().proxy() if config is None else cluster_settings(Path(), config)
    name = canonical(name or settings.node)
    answer = maintenance.wait_for_permission(
        lambda: run_command(lambda: _permission(settings, name, has_record=config is None)),
        wait_s,
        now_s=time.monotonic,
        pause=threading.Event().wait,
        on_waiting=lambda reason: click.echo(f"waiting: {reason}", err=True),
    )
    if as_json:
        click.echo(json.dumps({"node": name, "may_stop": answer.may_stop, "reason": answer.reason}))
    else:
        click.echo(f"{f'Yes, {name} may stop' if answer.may_stop else f'No, do not stop {name}'}: {answer.reason}.")
    click.get_current_context().exit(0 if answer.may_stop else EXIT_NO)


async def _permission(settings: ProxyConfig, name: str, *, has_record: bool) -> maintenance.Permission:
    """Without a record, only this machine's replicator and controller can be asked."""
    replicators: dict[str, Mapping[str, Any]] = {settings.node: {}}
    news = local_news(settings.socket_dir, settings.ring_file.parent)
    async with open_cluster(settings) as cluster:
        if has_record:
            try:
                record = await Registry(ObjectStore(cluster)).read()
            except StoreError:
                return maintenance.Permission(False, "too few disks answer; see `ringstead status`")
            name = record.member(name).place.address
            reports = await ask_reports(record.members, settings.cluster_key_file)
            news += [report.ring_disks for report in reports.values()]
            for member in record.members:
                replicators[member.place.address] = (
                    reports[member.number].replicator if member.number in reports else {}
                )
        elif all(replica.device.node != name for replica in cluster.replicas.values()) and not is_host(name, news):
            raise UsageError(f"the ring has no disk at {name}; name the machine by its address")
        else:
            with suppress(ClusterDown, KeyError):
                status = ask(control_path(settings.socket_dir, "daemons"), "status")
                replicators[settings.node] = status["daemons"]["replicator"]["statistics"]
        states = states_of(cluster, await ask_statistics(cluster))
        census = await CensusTaker(ObjectStore(cluster)).take(up_in(states), thorough=True, within_s=THOROUGH_S_MAX)
        objects = maintenance.may_stop(name, cluster.rings, states, replicators, census)
        return maintenance.with_ring_disks(objects, name, health_of(news))


COMMANDS: Final = (list_, may_stop)
