"""`ringstead database`: instances of PostgreSQL that the cloud runs and backs up."""

from __future__ import annotations

from importlib import import_module
from typing import Final

import click

from ringstead.commands.cloud.resources import list_command
from ringstead.commands.groups import Group
from scheduler.requests.databases import ListDatabases

_MODULES: Final[tuple[str, ...]] = ()
"""The modules of this folder that have further commands, each in its `COMMANDS`. `list` and `show` start without them."""


def _more() -> list[click.Command]:
    return [command for name in _MODULES for command in import_module(f"{__package__}.{name}").COMMANDS]


@click.group(cls=Group, more=_more)
def database() -> None:
    """Managed PostgreSQL, with backups that restore any moment."""


list_ = list_command(
    database,
    ListDatabases,
    "List instances.",
    {"NAME": "name", "PROJECT": "project", "STATE": "state"},
    convert=lambda found: [each["record"] for each in found],
)
