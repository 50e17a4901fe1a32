"""Says below a list or a resource which of its items are parts of database instances."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from ringstead.commands.cloud.client import OldController
from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests.databases import ListDatabaseParts

KINDS: Final = ("server", "volume", "port", "security-group", "floating-ip")
NOTES_MAX: Final = 10


def note_parts(session: Session, items: Iterable[Mapping[str, Any]]) -> None:
    """Print a note on standard error for each item that is a part of a database instance. With `--json` there is none."""
    names = {each["id"]: each.get("name") or each["id"][:8] for each in items}
    if session.as_json or not names:
        return
    try:
        all_parts = session.send(ListDatabaseParts())["answer"]
    except OldController:
        return
    except RingsteadError as error:  # the command has its result already
        click.echo(f"warning: cannot tell which of these are parts of databases: {error}", err=True)
        return
    parts = [each for each in all_parts if each["id"] in names]
    for part in parts[:NOTES_MAX]:
        whose = "a test restore of database" if part["is_test"] else "database"
        text = f"{names[part['id']]} is a part of {whose} {part['name']}; change it with `ringstead database`"
        click.echo(f"note: {safe_text(text)}", err=True)
    if len(parts) > NOTES_MAX:
        click.echo(f"note: {len(parts) - NOTES_MAX} more are parts of databases", err=True)
