"""`ringstead network trace`."""

from __future__ import annotations

import json
import shutil
import textwrap
from dataclasses import asdict
from typing import Any, Final

import click

from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.cloud.session import Session, pass_session
from scheduler.requests.ports import TraceConnection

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
@pass_session
def trace(session: Session, **wanted: Any) -> None:
    """Check whether a connection from a server would pass. If not, it shows what blocks it.

    Without a port it follows a ping. Write IPv6 as [fd00::5]:22. No packet is sent. The exit code is 1 if the connection
    is blocked.
    """
    found = session.send(TraceConnection(**given(**wanted)), typed=True)
    if session.as_json:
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
