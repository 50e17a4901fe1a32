"""`ringstead quota`: what a project may hold of servers, volumes and networks."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ringstead.commands.cloud.client import (
    LIMIT,
    Controller,
    OldController,
    cloud_command,
    given,
    owner_option,
    table,
)
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text


@click.command()
@owner_option
@click.option("--servers", type=int, help="Servers; -1 is no limit.")
@click.option("--vcpus", type=int, help="vCPUs of all servers.")
@click.option("--memory", type=LIMIT, metavar="SIZE", help="Memory of all servers, such as 64G.")
@click.option("--volumes", type=int, help="Number of volumes.")
@click.option("--disk", type=LIMIT, metavar="SIZE", help="Disks and volumes together, such as 2T.")
@click.option("--networks", type=int, help="Number of networks.")
@click.option("--subnets", type=int, help="Number of subnets.")
@click.option("--ports", type=int, help="Number of ports (NICs).")
@click.option("--routers", type=int, help="Number of routers.")
@click.option("--floating-ips", type=int, help="Number of floating IPs.")
@click.option("--security-groups", type=int, help="Number of security groups.")
@click.option("--rules", type=int, help="Number of rules in all security groups.")
@click.option("--load-balancers", type=int, help="Number of load balancers.")
@click.option("--subnet-pools", type=int, help="Number of subnet pools.")
@cloud_command
def quota(
    project: str,
    servers: int | None,
    vcpus: int | None,
    memory: int | None,
    volumes: int | None,
    disk: int | None,
    data: Path,
    config: Path | None,
    as_json: bool,
    **networking: int | None,
) -> None:
    """Show a project's quotas and usage. With options, set the quotas."""
    from scheduler.requests.projects import SetNetworkQuota, SetQuota, ShowNetworkQuota, ShowQuota

    wanted = {
        "servers": servers,
        "vcpus": vcpus,
        "memory_mib": None if memory is None else max(-1, memory >> 20),
        "volumes": volumes,
        "disk_bytes": disk,
    }
    limits = given(**networking)
    for kind, limit in limits.items():
        if limit < -1:  # before the other limits are set
            raise UsageError(f"{kind} {limit}: a quota is a number, or -1 for none")
    controller = Controller(data, config)
    try:
        network = controller.send(ShowNetworkQuota(project))
    except OldController:
        if limits:
            raise
        network = {"used": {}}
    answer = controller.send(SetQuota(project, **wanted) if given(**wanted) else ShowQuota(project))
    if limits:
        network = controller.send(SetNetworkQuota(project, limits))
    answer["usage"] |= network["used"]
    answer["quota"] |= {kind: network["limits"].get(kind) for kind in network["used"]}
    if as_json:
        click.echo(json.dumps(answer))
        return
    rows = []
    for field, label in (
        ("servers", "servers"),
        ("vcpus", "vCPUs"),
        ("memory_mib", "memory"),
        ("volumes", "volumes"),
        ("disk_bytes", "disk"),
        *((kind, kind.replace("_ips", " IPs").replace("_", " ")) for kind in network["used"]),
    ):
        used, limit = answer["usage"][field], answer["quota"][field]
        rows.append([label, _amount(field, used), "no limit" if limit is None else _amount(field, limit)])
    click.echo(f"project {answer['project']}")
    table(["", "HOLDS", "MAY HOLD"], rows, right=["HOLDS", "MAY HOLD"])


def _amount(field: str, value: int) -> str:
    if field == "memory_mib":
        return f"{value}M"
    return short_size_text(value) if field == "disk_bytes" else str(value)
