"""`ringstead backup list`, which stays readable with a backup of each server every minute.

A long list is folded: into a row for each server or volume, or for one of them into its newest backups. `--json` and `--all`
are never folded. They read the backups in pages, because an answer of the controller is limited to 16 MiB.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeVar

import click

from ringstead.commands.cloud.client import Controller, OldController
from ringstead.commands.cloud.options import filled, project_option
from ringstead.commands.cloud.printing import ColumnsOf, show_list
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.cloud.when import when_text
from ringstead.errors import UsageError
from ringstead.settings.sizes import short_size_text
from scheduler.requests.backups import ListBackups, ListBackupSources

if TYPE_CHECKING:
    from scheduler.answers.as_json.backups import BackupJson, BackupSourceJson
    from scheduler.records.volume.backups import BackupRecord

B = TypeVar("B")

UNFOLDED_MAX: Final = 200
PAGE_COUNT: Final = 5000
SOURCES_NAMED_MAX: Final = 5


def amount_text(size_bytes: int | None) -> str:
    """Return what backups have read or stored, such as `279K` or `46M`; nothing while that is not known."""
    if size_bytes is None:
        return ""
    return f"{size_bytes / 1024:.0f}K" if 1 << 10 <= size_bytes < 1 << 20 else short_size_text(size_bytes)


_COLUMNS: ColumnsOf[BackupJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "OF": lambda each: f"{each['source_kind']} {each['source_name']}",
    "STATE": lambda each: each["state"],
    "CREATED": lambda each: when_text(each["created_s"]),
    "READ": lambda each: amount_text(each["read_bytes"]),
    "ADDED": lambda each: amount_text(each["stored_bytes"]),
    "LOCKED UNTIL": lambda each: when_text(each["locked_until_s"]) if each["locked_until_s"] else "",
}
_SOURCE_COLUMNS: ColumnsOf[BackupSourceJson] = {
    "OF": lambda each: f"{each['kind']} {each['name']}",
    "PROJECT": lambda each: each["project"],
    "BACKUPS": lambda each: f"{each['count']:,}",
    "OLDEST": lambda each: when_text(each["oldest_s"]),
    "NEWEST": lambda each: when_text(each["newest_s"]),
    "IN STORE": lambda each: amount_text(each["stored_bytes"]),
}


@click.command(name="list")
@click.argument("source", required=False)
@click.option("--all", "is_unfolded", is_flag=True, help=f"List every backup, also if there are over {UNFOLDED_MAX}.")
@click.option("--by-source", is_flag=True, help="One row for each server or volume, with its size in the store.")
@project_option
@pass_session
def list_(session: Session, is_unfolded: bool, by_source: bool, **where: str | None) -> None:
    """List backups, or those of the server or volume SOURCE."""
    if is_unfolded and by_source:
        raise UsageError("--all cannot be combined with --by-source")
    request = ListBackups(**filled(**where))
    if by_source:
        _show_sources(session, _sources(session, request))
        return
    try:
        sources = _sources(session, request)
    except OldController:
        sources = []
    count = sum(each["count"] for each in sources)
    if count <= UNFOLDED_MAX or is_unfolded or session.as_json:
        _show_backups(session, _every_backup(session, request, count))
        _note_sizes([] if session.as_json else sources)
    elif len(sources) == 1 or request.source:
        _show_backups(session, session.send(replace(request, newest=UNFOLDED_MAX))["backups"])
        _note_sizes(sources)
        click.echo(f"note: these are the newest {UNFOLDED_MAX}; --all lists all {count:,}", err=True)
    else:
        _show_sources(session, sources)
        click.echo(f"note: name a server or volume to list its backups; --all lists all {count:,}", err=True)


def every_record(controller: Controller) -> list[BackupRecord]:
    """Return the backups of all projects, the oldest first. Raises RingsteadError."""
    return _in_pages(ListBackups(), lambda page: controller.send(page, typed=True), lambda one: (one.created_s, one.id))


def _every_backup(session: Session, request: ListBackups, count: int) -> list[BackupJson]:
    """Return all backups that a request lists, of which there are about `count`."""
    if count <= PAGE_COUNT:
        return session.send(request)["backups"]
    return _in_pages(request, lambda page: session.send(page)["backups"], lambda one: (one["created_s"], one["id"]))


def _in_pages(
    request: ListBackups, send: Callable[[ListBackups], Sequence[B]], key_of: Callable[[B], tuple[float, str]]
) -> list[B]:
    """Return all backups that a request lists, the oldest first. `key_of` returns a backup's time and id."""
    try:
        page = send(replace(request, newest=PAGE_COUNT))
    except OldController:
        return list(send(request))
    found = list(page)
    while len(page) == PAGE_COUNT:
        before_s, before_id = key_of(page[0])
        page = send(replace(request, newest=PAGE_COUNT, before_s=before_s, before_id=before_id))
        found = [*page, *found]
    return found


def _sources(session: Session, request: ListBackups) -> list[BackupSourceJson]:
    return session.send(ListBackupSources(request.project, request.source))["sources"]


def _show_backups(session: Session, backups: Sequence[BackupJson]) -> None:
    show_list(backups, _COLUMNS, right=["READ", "ADDED"], as_json=session.as_json)


def _show_sources(session: Session, sources: Sequence[BackupSourceJson]) -> None:
    show_list(sources, _SOURCE_COLUMNS, right=["BACKUPS", "IN STORE"], as_json=session.as_json)
    if len(sources) > SOURCES_NAMED_MAX and not session.as_json:
        _note_total(sources, "")


def _note_sizes(sources: Sequence[BackupSourceJson]) -> None:
    """Print what the backups take in the store: by source if there are few, and otherwise in all."""
    if len(sources) > SOURCES_NAMED_MAX:
        _note_total(sources, "; --by-source has the size for each server and volume")
        return
    for each in sources:
        if size := amount_text(each["stored_bytes"]):
            click.echo(f"note: the backups of {each['kind']} {each['name']} take {size} in the store", err=True)


def _note_total(sources: Sequence[BackupSourceJson], advice: str) -> None:
    total_bytes = sum(each["stored_bytes"] or 0 for each in sources)
    click.echo(f"note: all these backups take {amount_text(total_bytes)} in the store{advice}", err=True)
