"""`ringstead server stats` and `host stats`: the present load."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.cloud.printing import table
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.settings.sizes import short_size_text
from scheduler.requests.stats import ListHostStats, ListServerStats, ShowHostStats, ShowServerStats

if TYPE_CHECKING:
    from scheduler.drivers.metrics import Load

_FIGURES: Final = ("CPU", "MEMORY", "READ/S", "WRITE/S", "IN/S", "OUT/S")


@click.command(name="stats")
@click.argument("name", required=False)
@project_option
@pass_session
def server_stats(session: Session, name: str | None, project: str | None) -> None:
    """Show the CPU, memory, disk and network load of servers."""
    where = given(project=project)
    found = (
        [session.send(ShowServerStats(name, **where), typed=True)[0]]
        if name
        else session.send(ListServerStats(**where), typed=True)
    )
    servers = sorted(found, key=lambda each: (each.project, each.name))
    if session.as_json:
        click.echo(json.dumps([asdict(each) for each in servers]))
        return
    rows = [[each.name, each.project, *_cells(each.load, each.vcpus)] for each in servers]
    table(["NAME", "PROJECT", *_FIGURES], rows, right=_FIGURES)
    if waiting := [each.name for each in servers if each.state == "active" and each.load is None]:
        click.echo(
            f"note: {_some(waiting)}: just started, or the host is not measured; see `ringstead host stats`", err=True
        )


@click.command(name="stats")
@click.argument("name", required=False)
@pass_session
def host_stats(session: Session, name: str | None) -> None:
    """Show the CPU, memory, disk and network load of hosts."""
    hosts = [session.send(ShowHostStats(name), typed=True)[0]] if name else session.send(ListHostStats(), typed=True)
    if session.as_json:
        listed = [
            {
                **{field: getattr(each.host, field) for field in ("id", "name", "pool", "state", "processors")},
                "memory_bytes": each.memory_bytes,
                "load": each.load and asdict(each.load),
                "totals": each.totals and asdict(each.totals),
                "problem": each.host.problem or each.problem,
            }
            for each in hosts
        ]
        click.echo(json.dumps(listed))
        return
    rows = [[each.host.name, each.host.state, *_cells(each.load, each.host.processors)] for each in hosts]
    table(["NAME", "STATE", *_FIGURES], rows, right=_FIGURES)
    for each in hosts:
        if each.problem:
            click.echo(f"note: {each.host.name} is not measured: {each.problem}", err=True)


def _cells(load: Load | None, cpu_count: int) -> list[str]:
    if load is None:
        return ["-"] * len(_FIGURES)
    cpus, *sizes = load.values()
    return ["-" if cpus is None else f"{cpus / (cpu_count or 1):.0%}", *map(_size, sizes)]


def _size(size_bytes: float | None) -> str:
    if size_bytes is None:
        return "-"
    return f"{size_bytes / 1024:.0f}K" if 1024 <= size_bytes < 1 << 20 else short_size_text(round(size_bytes))


def _some(names: Sequence[str]) -> str:
    return names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"
