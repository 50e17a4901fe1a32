"""`ringstead usage`: what each project has used in a period."""

from __future__ import annotations

import csv
import json
import sys
import time
from dataclasses import asdict, astuple, fields
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.when import when_text
from ringstead.commands.figures import size_text
from ringstead.commands.options import config_option, data_option, json_option
from ringstead.commands.output import print_table
from ringstead.errors import UsageError
from scheduler.requests.projects import ShowUsage

if TYPE_CHECKING:
    from ringstead.api.usage.report import ProjectUsage


@click.command()
@click.option("--project", default="", metavar="NAME", help="Only this project.")
@click.option("--start", default="", metavar="TIME", help="Such as 2026-12 or 2026-12-24, in UTC.  [the month's start]")
@click.option("--end", default="", metavar="TIME", help="The end of the period, exclusive.  [now]")
@click.option("--objects-only", is_flag=True, help="Leave out servers and volumes, so that no controller is needed.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV, for a spreadsheet.")
@data_option
@config_option
@json_option
def usage(
    project: str, start: str, end: str, objects_only: bool, as_csv: bool, data: Path, config: Path | None, as_json: bool
) -> None:
    """Show server hours, storage, requests and traffic by project."""
    from proxy.metering.counters import Counters
    from proxy.metering.ledger import Ledger
    from ringstead.api.usage.report import parse_period, report
    from ringstead.commands.access import cluster_settings, open_store, run_command

    try:
        period = parse_period(start, end, time.time())
    except ValueError as error:
        raise UsageError(str(error)) from None
    settings = cluster_settings(data, config)
    cloud = {}
    has_controller = config is not None or (data / "config" / "controller.toml").exists()
    if has_controller and not objects_only:
        answer = Controller(data, config).send(ShowUsage(period.start_s, period.end_s, project))
        cloud = answer["projects"]
        for name, gib_hours in answer.get("backups", {}).items():
            cloud.setdefault(name, {})["backup_gib_hours"] = gib_hours
    elif not objects_only:
        click.echo("ringstead: no controller runs on this machine, so servers and volumes are left out", err=True)

    async def run() -> list[ProjectUsage]:
        async with open_store(settings) as store:
            return await report(Ledger(store, Counters(settings.socket_dir)), cloud, period, project)

    lines = run_command(run)
    if as_json:
        first, last = (f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}" for time_s in period)
        click.echo(json.dumps({"start": first, "end": last, "projects": [asdict(line) for line in lines]}, indent=2))
    elif as_csv:
        _print_csv(lines)
    else:
        heading = f"From {when_text(period.start_s)} to {when_text(period.end_s)}"
        click.echo(heading if lines else f"{heading}: nothing was used")
        _print_tables(lines, with_servers=bool(cloud))


def _print_csv(lines: list[ProjectUsage]) -> None:
    """Print the report as CSV. A project's name that a spreadsheet would take for a formula gets a quote in front."""
    from ringstead.api.usage.report import ProjectUsage

    writer = csv.writer(sys.stdout)
    writer.writerow(field.name for field in fields(ProjectUsage))
    for line in lines:
        is_formula = line.project.lstrip().startswith(("=", "+", "-", "@"))
        writer.writerow([f"'{line.project}" if is_formula else line.project, *astuple(line)[1:]])


def _print_tables(lines: list[ProjectUsage], *, with_servers: bool) -> None:
    """Print the table of servers and volumes if `with_servers`, and the table of objects."""
    servers = []
    objects = []
    for line in lines:
        hours = (line.server_hours, line.vcpu_hours, line.memory_gib_hours, line.disk_gib_hours, line.volume_gib_hours)
        servers.append([line.project, *(f"{each:,.2f}" for each in (*hours, line.backup_gib_hours))])
        traffic = (f"{line.reads:,}", f"{line.writes:,}", size_text(line.received_bytes), size_text(line.sent_bytes))
        objects.append([line.project, f"{line.object_gib_hours:,.2f}", *traffic])
    if with_servers:
        click.echo()
        columns = ("PROJECT", "SERVER h", "VCPU h", "MEMORY GiB h", "DISKS GiB h", "VOLUMES GiB h", "BACKUPS GiB h")
        print_table(columns, servers, left=("PROJECT",))
    if lines:
        click.echo()
        print_table(("PROJECT", "OBJECTS GiB h", "READS", "WRITES", "RECEIVED", "SENT"), objects, left=("PROJECT",))
