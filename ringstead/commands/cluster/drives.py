"""`ringstead drive list`: the physical drives of all nodes, with their SMART values."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

import click

from proxy.store.store import ObjectStore
from ringstead.commands.access import Target, open_cluster, run_command
from ringstead.commands.groups import Group
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table, safe_text
from ringstead.drives.judgement import FAILING
from ringstead.drives.report import ASLEEP, OK, UNSUPPORTED, Drive
from ringstead.drives.smartctl import Values
from ringstead.health.drives import NodeDrives, error_texts, remarks_of, state_text
from ringstead.health.machines import Machines, ask_machines
from ringstead_common.duration_text import short_duration

_COLUMNS: Final = ("node", "drive", "serial", "model", "holds", "state", "wear", "temp", "errors", "read")
_FIGURES: Final = ("wear", "temp")
_COLOURS: Final = {OK: "green", FAILING: "red", ASLEEP: "", UNSUPPORTED: ""}


@click.group(cls=Group)
def drive() -> None:
    """Show the wear, errors and temperature of physical drives."""


@drive.command(name="list")
@data_option
@config_option
@json_option
def list_drives(data: Path, config: Path | None, as_json: bool) -> None:
    """List the drives of all nodes, with their SMART values.

    The values are those of each node's last reading, which is taken every ten minutes. No drive is asked or woken.
    """
    settings = Target(data, config).settings()

    async def ask() -> Machines:
        async with open_cluster(settings) as cluster:
            return await ask_machines(settings, ObjectStore(cluster))

    machines = run_command(ask)
    nodes = machines.drives
    if as_json:
        click.echo(json.dumps([node.as_json() for node in nodes]))
    else:
        _print(nodes)
    if machines.is_node and machines.record is None:
        click.echo("The list of nodes can't be read, so other nodes are missing; see `ringstead status`.", err=True)


def _print(nodes: list[NodeDrives]) -> None:
    rows = [_row(node, one) for node in nodes for one in node.drives]
    remarks = [node.remark for node in nodes if node.remark]
    for node in nodes:
        remarks += [f"{one.name} of {node.node} {remark}" for one in node.drives for remark in remarks_of(one)]
    if rows:
        print_table(_COLUMNS, rows, left=[column for column in _COLUMNS if column not in _FIGURES])
    else:
        click.echo("No drive is known.")
    if remarks:
        click.echo("\n" + "\n".join(map(safe_text, remarks)))


def _row(node: NodeDrives, one: Drive) -> list[object]:
    values = one.values or Values()
    return [
        node.node,
        one.name,
        one.serial or "-",
        one.model or "-",
        "\n".join(one.uses) or "-",
        (state_text(one.state), _COLOURS.get(one.state, "yellow")),
        "-" if values.wear_percent is None else f"{values.wear_percent}%",
        "-" if values.temperature_celsius is None else f"{values.temperature_celsius} °C",
        ", ".join(error_texts(values)) or "-",
        "-" if one.age_s is None else f"{short_duration(one.age_s)} ago",
    ]
