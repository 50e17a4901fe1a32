"""`ringstead network trace`."""

from __future__ import annotations

import json
import shutil
import textwrap
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import click

from ringstead.commands.cloud.client import Controller, cloud_command, given, project_option

_MARKS: Final = {"passes": ("ok", "green"), "blocked": ("STOP", "red"), "unknown": ("?", "yellow")}
_VERDICTS: Final = {
    "passes": "The connection passes, if the guests' own firewalls let it and a program listens.",
    "blocked": "The connection is blocked.",
    "unknown": "Nothing stops the connection as far as this trace can see.",
}


@click.command()
@click.argument("server")
@click.argument("target", metavar="ADDRESS[:PORT]")
@click.option(
    "--protocol",
    type=click.Choice(["tcp", "udp", "icmp"], case_sensitive=False),
    help="The connection's protocol.  [tcp]",
)
@project_option
@cloud_command
def trace(data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Check whether a connection from a server would pass. If not, it shows what blocks it.

    Without a port it follows a ping. Write IPv6 as [fd00::5]:22. No packet is sent. The exit code is 1 if the connection
    is blocked.
    """
    from scheduler.requests.ports import TraceConnection

    found = Controller(data, config).call(TraceConnection(**given(**wanted)))
    if as_json:
        click.echo(json.dumps({"outcome": found.outcome, **asdict(found)}))
    else:
        width = shutil.get_terminal_size().columns
        for step in found.steps:
            mark, colour = _MARKS[step.outcome]
            lines = textwrap.wrap(f"{step.subject}: {step.text}", max(width - 6, 20), break_on_hyphens=False)
            click.echo(click.style(f"{mark:<6}", fg=colour) + "\n      ".join(lines))
        click.echo(f"\n{textwrap.fill(_VERDICTS[found.outcome], width)}")
    if found.outcome == "blocked":
        raise click.exceptions.Exit(1)
