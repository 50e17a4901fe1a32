"""The `stats` commands of servers, hosts, volumes, load balancers and databases: the present load, or that of a period."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import dropwhile
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import print_table
from ringstead.settings.sizes import short_size_text
from scheduler.requests.stats import (
    ListBalancerStats,
    ListHostStats,
    ListServerStats,
    ListVolumeStats,
    ShowBalancerStats,
    ShowDatabaseStats,
    ShowHostStats,
    ShowServerStats,
    ShowVolumeStats,
)

if TYPE_CHECKING:
    from scheduler.answers.hosts import ResourceStats
    from scheduler.drivers.metrics import BalancerLoad, DatabaseLoad, Load
    from scheduler.lifecycle.metrics.history import L, Series

_FIGURES: Final = ("CPU", "MEMORY", "READ/S", "WRITE/S", "IN/S", "OUT/S")
_VOLUME_FIGURES: Final = ("READ/S", "WRITE/S")
_BALANCER_FIGURES: Final = ("REQUESTS/S", "CONNECTIONS/S", "OPEN", "IN/S", "OUT/S")
_DATABASE_FIGURES: Final = ("CONNECTIONS", "TRANSACTIONS/S", "DATA", "DISK USED", "ARCHIVE LAG")

_period_option = click.option(
    "--period",
    type=click.Choice(["hour", "day", "week", "month", "year"]),
    help="Show the history of NAME over this period.",
)


@click.command(name="stats")
@click.argument("name", required=False)
@_period_option
@project_option
@pass_session
def server_stats(session: Session, name: str | None, period: str | None, project: str | None) -> None:
    """Show the CPU, memory, disk and network load of servers."""
    where = given(project=project)
    if period:
        server, series = session.send(ShowServerStats(**_history_of(name, period), **where), typed=True)
        _print_history(session, series, _FIGURES, lambda load: _cells(load, server.vcpus))
        return
    if name:
        server, _ = session.send(ShowServerStats(name, **where), typed=True)
        found = [server]
    else:
        found = list(session.send(ListServerStats(**where), typed=True))
    servers = sorted(found, key=lambda each: (each.project, each.name))
    if session.as_json:
        click.echo(json.dumps([asdict(each) for each in servers]))
        return
    rows = [[each.name, each.project, *_cells(each.load, each.vcpus)] for each in servers]
    print_table(["NAME", "PROJECT", *_FIGURES], rows, right=_FIGURES)
    if waiting := [each.name for each in servers if each.state == "active" and each.load is None]:
        click.echo(
            f"note: {_some(waiting)}: just started, or the host is not measured; see `ringstead host stats`", err=True
        )


@click.command(name="stats")
@click.argument("name", required=False)
@_period_option
@pass_session
def host_stats(session: Session, name: str | None, period: str | None) -> None:
    """Show the CPU, memory, disk and network load of hosts."""
    if period:
        found, series = session.send(ShowHostStats(**_history_of(name, period)), typed=True)
        _print_history(session, series, _FIGURES, lambda load: _cells(load, found.host.processors))
        return
    if name:
        found, _ = session.send(ShowHostStats(name), typed=True)
        hosts = [found]
    else:
        hosts = list(session.send(ListHostStats(), typed=True))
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
    print_table(["NAME", "STATE", *_FIGURES], rows, right=_FIGURES)
    for each in hosts:
        if each.problem:
            click.echo(f"note: {each.host.name} is not measured: {each.problem}", err=True)


@click.command(name="stats")
@click.argument("name", required=False)
@_period_option
@project_option
@pass_session
def volume_stats(session: Session, name: str | None, period: str | None, project: str | None) -> None:
    """Show how much is read from volumes and written to them."""
    where = given(project=project)
    columns = (_VOLUME_FIGURES, _volume_cells)
    if period:
        _, series = session.send(ShowVolumeStats(**_history_of(name, period), **where), typed=True)
        _print_history(session, series, *columns)
    elif name:
        _print_present(session, [session.send(ShowVolumeStats(name, **where), typed=True)[0]], *columns)
    else:
        _print_present(session, session.send(ListVolumeStats(**where), typed=True), *columns)


@click.command(name="stats")
@click.argument("name", required=False)
@_period_option
@project_option
@pass_session
def balancer_stats(session: Session, name: str | None, period: str | None, project: str | None) -> None:
    """Show the traffic of load balancers."""
    where = given(project=project)
    columns = (_BALANCER_FIGURES, _balancer_cells)
    if period:
        _, series = session.send(ShowBalancerStats(**_history_of(name, period), **where), typed=True)
        _print_history(session, series, *columns)
    elif name:
        _print_present(session, [session.send(ShowBalancerStats(name, **where), typed=True)[0]], *columns)
    else:
        _print_present(session, session.send(ListBalancerStats(**where), typed=True), *columns)


@click.command(name="stats")
@click.argument("name")
@_period_option
@project_option
@pass_session
def database_stats(session: Session, name: str, period: str | None, project: str | None) -> None:
    """Show connections, transactions, size and archive lag."""
    stats, series = session.send(ShowDatabaseStats(name, **given(project=project, period=period)), typed=True)
    if period:
        _print_history(session, series, _DATABASE_FIGURES, _database_cells)
    else:
        _print_present(session, [stats], _DATABASE_FIGURES, _database_cells)


def _history_of(name: str | None, period: str) -> dict[str, Any]:
    """Return the fields of a request for a history. Raises UsageError without a name."""
    if not name:
        raise click.UsageError("--period shows the history of one resource: add its NAME")
    return {"name": name, "period": period}


def _print_present(
    session: Session, found: Sequence[ResourceStats[L]], figures: Sequence[str], cells: Callable[[L], list[str]]
) -> None:
    """Print the present load of resources, as JSON or a table. `cells` makes the columns called `figures`."""
    found = sorted(found, key=lambda each: (each.project, each.name))
    if session.as_json:
        click.echo(json.dumps([asdict(each) for each in found]))
        return
    rows = []
    for each in found:
        load_cells = cells(each.load) if each.load else ["-"] * len(figures)
        rows.append([each.name, each.project, *load_cells])
    print_table(["NAME", "PROJECT", *figures], rows, right=figures)


def _print_history(
    session: Session, series: Series[L], figures: Sequence[str], cells: Callable[[L], list[str]]
) -> None:
    """Print one resource's load over time. The table begins with the first measurement; JSON has every slot."""
    if series.problem:
        click.echo(f"note: {series.problem}; see `ringstead status`", err=True)
    if session.as_json:
        click.echo(json.dumps(asdict(series)))
        return
    slots = zip(series.times_s, series.loads, strict=True)
    rows = [[f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%d %H:%M:%S}", *cells(load)] for at_s, load in slots]
    rows = list(dropwhile(lambda row: set(row[1:]) == {"-"}, rows))
    if rows:
        print_table(["FROM (UTC)", *figures], rows, right=figures)
    else:
        click.echo("no measurements in this period")


def _volume_cells(load: Load) -> list[str]:
    return [_size(load.read_bytes_per_s), _size(load.written_bytes_per_s)]


def _balancer_cells(load: BalancerLoad) -> list[str]:
    counts = (load.requests_per_s, load.connections_per_s, load.open_connections)
    traffic = (load.received_bytes_per_s, load.sent_bytes_per_s)
    return [*("-" if each is None else f"{each:.1f}" for each in counts), *map(_size, traffic)]


def _database_cells(load: DatabaseLoad) -> list[str]:
    counts = ("-" if each is None else f"{each:.1f}" for each in (load.connections, load.transactions_per_s))
    lag = "-" if load.archive_lag_s is None else f"{load.archive_lag_s:.0f}s"
    return [*counts, _size(load.data_bytes), _size(load.used_bytes), lag]


def _cells(load: Load | None, cpu_count: int) -> list[str]:
    """Return the cells of `_FIGURES` for a server or host that has `cpu_count` processors."""
    if load is None:
        return ["-"] * len(_FIGURES)
    cpus, *sizes = load.values()
    return ["-" if cpus is None else f"{cpus / (cpu_count or 1):.0%}", *map(_size, sizes)]


def _size(size_bytes: float | None) -> str:
    """Return a size or rate for a cell, or `-` if it was not measured."""
    if size_bytes is None:
        return "-"
    if 1024 <= size_bytes < 1 << 20:
        return f"{size_bytes / 1024:.0f}K"
    return short_size_text(round(size_bytes))


def _some(names: Sequence[str]) -> str:
    """Return the first name, and how many more there are."""
    return names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"
