"""Backups: what is protected, the backups themselves, and restoring them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Menu, Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Cell,
    Done,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Time,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.duration_text import short_duration
from scheduler.answers.storage import BackupSource, Protection
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind
from scheduler.requests import backups
from scheduler.requests.tasks import ListTasks
from scheduler.tasks.task_data.common import Uses

routes = Routes()

DAY_S: Final = 86_400
UNFOLDED_MAX: Final = 200
"""With more backups, the list has a row for each server and volume."""
ROWS_MAX: Final = 5000
"""The backups of one source that a page reads. Only long locks keep more."""
TABS: Final = (
    Link("Coverage", "/backups"),
    Link("All backups", "/backups/all"),
    Link("Schedules", "/backups/schedules"),
)
_VERBS: Final = ("files", "new-server", "new-volume", "into-server", "into-volume", "verify", "delete")


@routes.page("/backups", "Backups", cloud("backup.status"), menu=Menu("Compute", "clock", 50))
async def coverage(visit: Visit) -> Page:
    found = await visit.ask(backups.ShowProtection(things.scope(visit)))

    def newest(one: Protection) -> Cell:
        if one.age_s is None:
            return Badge("none", "warn"), one.problem
        return Badge(f"{short_duration(one.age_s)} old", "bad" if one.problem else "good"), one.problem

    def name(one: Protection) -> Cell:
        if one.database:
            return Link(one.name, "/databases/backups", {"name": one.database, "project": one.project})
        return things.link(one, "/servers/copies" if one.kind is SourceKind.SERVER else "/volumes/show")

    table = Table(
        sorted(found, key=lambda one: (not one.problem, one.age_s is not None)),
        {
            "Name": name,
            **things.project_column(visit),
            "Kind": lambda one: one.kind.value,
            "Newest backup": newest,
            "Restore tested": lambda one: Time(one.tested_s),
            "In the store": lambda one: _stored(one.stored_bytes),
            "Schedules": lambda one: "the database's own" if one.database else ", ".join(one.schedules),
        },
        empty="There are no servers or volumes to back up.",
        key=lambda one: {**key_of(one), "kind": one.kind.value},
        actions=["/backups/create"],
    )
    blocks = await with_hint(visit, table, backups.ShowProtection, "servers or volumes")
    return Page("Backups", blocks, buttons=things.list_buttons(visit, "/backups/schedules/create"), tabs=TABS)


def _stored(stored_bytes: int | None) -> Cell:
    return "" if stored_bytes is None else Size(stored_bytes)


def _summary(source: BackupSource) -> str:
    """Return how many backups a server or volume has, and what they take in the store."""
    count = f"{source.count:,} backup" if source.count == 1 else f"{source.count:,} backups"
    return count if source.stored_bytes is None else f"{count}, {size_text(source.stored_bytes)} in the store"


async def _table(visit: Visit, project: str, source: str = "") -> Table[BackupRecord]:
    found = await visit.ask(backups.ListBackups(project, source_id=source, newest=ROWS_MAX))
    now_s = visit.backend.clock()
    tasks = {Uses.of(task.data).backup: task for task in reversed(await visit.ask(ListTasks(project=project)))}

    def offers(backup: BackupRecord, path: str) -> bool:
        if path.endswith("delete"):
            return backup.locked_until_s <= now_s
        if path.endswith(("verify", "files")):
            return backup.state in (BackupState.AVAILABLE, BackupState.DAMAGED)
        return backup.state is BackupState.AVAILABLE and (backup.source_kind is SourceKind.SERVER or "volume" in path)

    return Table(
        found[::-1],
        {
            "Name": lambda one: one.name,
            **({} if source else {"Of": lambda one: one.source_name, **things.project_column(visit)}),
            "State": lambda one: (things.state_cell(one.state, tasks.get(one.id)), one.fault or one.test_fault),
            "Taken": lambda one: Time(one.created_s),
            "Added": lambda one: Size(one.stored_bytes),
            "Locked until": lambda one: Time(one.locked_until_s if one.locked_until_s > now_s else 0),
        },
        empty="No backups.",
        key=key_of,
        actions=[f"/backups/{verb}" for verb in _VERBS],
        offers=offers,
    )


async def backups_of(visit: Visit, source: things.Owned, path: str) -> Block:
    """The backups for the page of a server or volume; `path` is the action that backs it up."""
    table = await _table(visit, source.project, source.id)
    found = await visit.ask(backups.ListBackupSources(source.project, source_id=source.id))
    title = _summary(found[0]) + _cut_note(found[0]) if found else "Backups"
    return replace(table, title=title, name="backup-", buttons=[Button(path, key_of(source))])


def _cut_note(source: BackupSource) -> str:
    return f" (the newest {ROWS_MAX:,} are shown)" if source.count > ROWS_MAX else ""


def _sources_table(visit: Visit, found: Sequence[BackupSource]) -> Table[BackupSource]:
    return Table(
        found,
        {
            "Of": lambda one: Link(one.name, "/backups/all", {"source": one.id, "project": one.project}),
            **things.project_column(visit),
            "Kind": lambda one: one.kind.value,
            "Backups": lambda one: one.count,
            "Oldest": lambda one: Time(one.oldest_s),
            "Newest": lambda one: Time(one.newest_s),
            "In the store": lambda one: _stored(one.stored_bytes),
        },
    )


@routes.page("/backups/all", "All backups", cloud("backup.list"))
async def all_backups(visit: Visit) -> Page:
    buttons = things.list_buttons(visit, "/backups/schedules/create", "/backups/scan")
    source_id = visit.text("source", "")
    project = things.project_of(visit) if source_id else things.scope(visit)
    found = await visit.ask(backups.ListBackupSources(project, source_id=source_id))
    count = sum(one.count for one in found)
    blocks: list[Block]
    if source_id:
        title = f"{found[0].name}: {_summary(found[0])}{_cut_note(found[0])}" if found else ""
        blocks = [replace(await _table(visit, project, source_id), title=title)]
    elif count > UNFOLDED_MAX:
        blocks = [_sources_table(visit, found)]
    else:
        blocks = await with_hint(visit, await _table(visit, project), backups.ListBackupSources, "backups")
    stored_bytes = sum(one.stored_bytes or 0 for one in found)
    subtitle = f"{count:,} in all, {size_text(stored_bytes)} in the store" if stored_bytes and not source_id else ""
    return Page("Backups", blocks, subtitle=subtitle, buttons=buttons, tabs=TABS)


_CREATE: Final = Form(
    [
        Field("lock_days", "Days to lock it against deletion", "number", advanced=True),
        Field("full", "Read whole disks, not only changed blocks", "checkbox", advanced=True),
    ],
    "The backup goes into the object store. A server keeps running, and its volumes are included.",
)


@routes.action("/backups/create", "Back up now", cloud("backup.create"), form=_CREATE, bulk=True)
@routes.action("/servers/backup", "Back up now", cloud("backup.create"), form=_CREATE, bulk=True)
@routes.action("/volumes/backup", "Back up now", cloud("backup.create"), form=_CREATE, bulk=True)
async def create(visit: Visit) -> Done:
    name, project = target(visit)
    source = ("", name) if visit.path == "/volumes/backup" or visit.text("kind", "") == "volume" else (name, "")
    lock_s = visit.integer("lock_days", 0) * DAY_S
    work = await visit.ask(backups.CreateBackup("", project, *source, lock_s=lock_s, full=visit.flag("full")))
    return Done(f"Back up {work.backup.source_name}", task_id=work.task_id)


_VERIFY: Final = Form([Field("restore", "Also do a test restore", "checkbox")], "Every block is read and checked.")


@routes.action("/backups/verify", "Verify", cloud("backup.verify"), form=_VERIFY, bulk=True)
async def verify(visit: Visit) -> Done:
    work = await visit.ask(backups.VerifyBackup(*target(visit), visit.flag("restore")))
    return Done(f"Verify {work.backup.name}", task_id=work.task_id)


@routes.action("/backups/delete", "Delete backup", cloud("backup.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    work = await visit.ask(backups.DeleteBackup(*target(visit)))
    return Done(f"Delete {work.backup.name}", task_id=work.task_id)


_SCAN: Final = Form(intro="Finds backups in the object store that are missing from the database.")


@routes.action("/backups/scan", "Scan the store", cloud("backup.scan", in_project=False), form=_SCAN)
async def scan(visit: Visit) -> Done:
    result = await visit.ask(backups.ScanBackups())
    problems = [Notice("Some could not be read", "warn", result.problems)] if result.problems else []
    return Done(f"Backups found: {len(result.found):,}", show=problems)


# ------------------------------------------------------------------------------------------------------------ restoring


async def _restore_form(visit: Visit) -> Form:
    backup, verb = await visit.ask(backups.ShowBackup(*target(visit))), visit.path.rpartition("/")[2]
    disks = {disk.name: f"{disk.name} ({size_text(disk.size_bytes)})" for disk in backup.disks}
    if verb.endswith("server"):
        which = Field("disks", "Disks", "checkboxes", choices=disks, value=list(disks))
    else:
        which = select("disks", "Disk", disks)
    if verb.startswith("into"):
        label = "Server" if verb == "into-server" else "Detached volume"
        choices = await (things.server_choices if verb == "into-server" else things.volume_choices)(visit)
        into = Field(
            "into", label, "select", choices={"": "Choose one"} | choices, value=backup.source_id, required=True
        )
        return Form([into, which], "The current data is overwritten.")
    fields = [things.new_id_field(), things.name_field(f"{backup.source_name}-restored"), which]
    fields.append(select("zone", "Zone", await things.zone_choices(visit)))
    if verb == "new-server":
        fields.append(select("network", "Network", {"": "As in the backup"} | await things.network_choices(visit)))
        fields.append(Field("stopped", "Do not start it", "checkbox"))
    fields.append(Field("start_now", "Use it at once, on the ring, while its data is fetched", "checkbox"))
    return Form(fields)


def _disks(visit: Visit) -> tuple[str, ...]:
    """Return the checked disks. It refuses none, which the service would take for all."""
    if not visit.all("disks"):
        raise Refused("Choose at least one disk.", field="disks")
    return tuple(visit.all("disks"))


@routes.action("/backups/new-server", "Restore as new server", cloud("backup.restore-new-server"), form=_restore_form)
async def new_server(visit: Visit) -> Done:
    given = {name: visit.text(name, "") for name in ("zone", "network", "id")}
    name, stopped, start_now = visit.text("new_name"), visit.flag("stopped"), visit.flag("start_now")
    work = await visit.ask(
        backups.RestoreNewServer(
            *target(visit), name, disks=_disks(visit), stopped=stopped, start_now=start_now, **given
        )
    )
    return Done(f"Restore {name}", task_id=work.task_id, go=url("/servers/show", key_of(work.server.record)))


@routes.action("/backups/new-volume", "Restore as new volume", cloud("backup.restore-new-volume"), form=_restore_form)
async def new_volume(visit: Visit) -> Done:
    name, given = visit.text("new_name"), {name: visit.text(name, "") for name in ("zone", "id")}
    start_now = visit.flag("start_now")
    work = await visit.ask(
        backups.RestoreNewVolume(*target(visit), name, _disks(visit)[0], start_now=start_now, **given)
    )
    return Done(f"Restore {name}", task_id=work.task_id, go=url("/volumes/show", key_of(work.volume.record)))


@routes.action(
    "/backups/into-server",
    "Restore over a server",
    cloud("backup.restore-into-server"),
    form=_restore_form,
    danger=True,
)
async def into_server(visit: Visit) -> Done:
    work = await visit.ask(backups.RestoreIntoServer(*target(visit), visit.text("into"), _disks(visit)))
    return Done(f"Restore {work.server.record.name}", task_id=work.task_id)


@routes.action(
    "/backups/into-volume",
    "Restore over a volume",
    cloud("backup.restore-into-volume"),
    form=_restore_form,
    danger=True,
)
async def into_volume(visit: Visit) -> Done:
    work = await visit.ask(backups.RestoreIntoVolume(*target(visit), visit.text("into"), _disks(visit)[0]))
    return Done(f"Restore {work.volume.record.name}", task_id=work.task_id)
