"""The backups of a database instance, which may be deleted, and their restore into a new instance."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.cluster.survey import as_sentence
from ringstead.api.console.databases.instance import CRUMBS, engine_text, instance_page, named_instance
from ringstead.api.console.databases.pages import obstacle
from ringstead.api.console.databases.timeline import chosen_moment, moment_text, timeline, whole_seconds
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import (
    Badge,
    Beside,
    Block,
    Button,
    Cell,
    Done,
    Facts,
    Field,
    Form,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import exact_size
from ringstead_common.counts import count_text
from scheduler.managed_databases.inheritance import inherited
from scheduler.records.applications.databases import (
    DatabaseBackupRecord,
    DatabaseBackupState,
    DatabaseRecord,
    RepositoryRecord,
)
from scheduler.requests import databases
from scheduler.transactions.display_names import displayed

routes = Routes()

_POLICY: Final = {
    "retention_days": ("Retention in days", "A shorter time deletes the older backups for good."),
    "backup_every_hours": ("Hours between base backups", "The log is archived all the time."),
    "test_every_days": ("Days between test restores", "0 for none."),
}
_STATES: Final = {
    DatabaseBackupState.BUILDING: Badge("running", "busy"),
    DatabaseBackupState.COMPLETED: Badge("completed", "good"),
    DatabaseBackupState.FAILED: Badge("failed", "bad"),
}
_TEST: Final = Form(
    intro="It restores the backups into a scratch instance, reads every table, and deletes that instance."
)
_FORGET: Final = Form(intro="Only its name is deleted. Its moment can be restored until the retention ends.")


async def _repository(visit: Visit) -> RepositoryRecord:
    """Return the repository that the visit's query names. Raises Refused if it is gone."""
    name, project = things.shown(visit)
    if found := await visit.ask(databases.ListDatabaseRepositories(project, name)):
        return found[0]
    raise Refused("These backups no longer exist.", 404)


@routes.page("/databases/backups", "Backups", cloud(databases.ListDatabaseRepositories.action))
async def show_backups(visit: Visit) -> Page:
    """Show a repository's timeline and named backups, and its policy if its instance exists."""
    repository = await _repository(visit)
    instances = await visit.ask(databases.ListDatabases(repository.project, repository.id))
    instance = instances[0] if instances else None
    named = await visit.ask(databases.ListDatabaseBackups(repository.project, repository.id))
    blocks: list[Block] = []
    if repository.latest_s:
        bases = instance.record.report.base_backups if instance else ()
        blocks.append(timeline(repository, bases, named, visit))
    else:
        blocks.append(Notice("No moment can be restored", details=["That needs a base backup in the object store."]))
    holes = [each for each in repository.description.holes if each.last_s > repository.earliest_s]
    if holes:
        spans = [
            f"{moment_text(each.first_s)} to {moment_text(each.last_s + 1)}, because {each.reason}" for each in holes
        ]
        blocks.append(Notice("Some of these moments can't be restored", details=spans))
    if instance:
        blocks.append(_policy(instance.record))
    if instance or named:
        blocks.append(_named_table(named, key_of(repository), has_instance=instance is not None))
    page = instance_page(instance, blocks) if instance else _without_instance(repository, blocks)
    return replace(page, scripts=["timeline.js"], styles=["timeline.css"])


def _without_instance(repository: RepositoryRecord, blocks: Sequence[Block]) -> Page:
    """Return the page of backups whose instance is deleted, or is at another site."""
    old = repository.description
    if repository.is_replica:
        state = "at another site"
        notice = Notice("These backups are a copy from another site")
    else:
        state = "deleted"
        end = moment_text(old.deleted_s + old.retention_days * 86_400)
        notice = Notice(f"The instance is deleted. The last of its backups stay until {end}.")
    subtitle = (Badge(state), engine_text(old.engine, old.version))
    return Page(repository.name, [notice, *blocks], subtitle=subtitle, crumbs=CRUMBS)


def _policy(record: DatabaseRecord) -> Block:
    """Return the facts of an instance's backup policy and of its test restores, side by side."""
    key = key_of(record)
    test = record.last_test
    bases = record.report.base_backups
    policy: dict[str, Cell] = {
        "Retention": count_text(record.retention_days, "day"),
        "Base backups": f"every {count_text(record.backup_every_hours, 'hour')}",
        "Last base backup": moment_text(max((each.ended_s for each in bases), default=0)),
    }
    results = {True: Badge("passed", "good"), False: Badge("failed", "bad"), None: Badge("not tried", "warn")}
    tests: dict[str, Cell] = {
        "Schedule": f"every {count_text(record.test_every_days, 'day')}" if record.test_every_days else "none",
        "Last test": (results[test.passed], moment_text(test.at_s)) if test.at_s else "",
        "Result": Badge("running", "busy") if record.test_asked_s > test.at_s else as_sentence(test.text),
    }
    test_buttons = [Button("/databases/backups/test", key)] if record.has_data else []
    return Beside(
        [
            Facts("Policy", policy, [Button("/databases/backups/policy", key)]),
            Facts("Test restores", tests, test_buttons),
        ]
    )


def _named_table(backups: Sequence[DatabaseBackupRecord], key: dict[str, str], *, has_instance: bool) -> Block:
    """Return the table of named backups. Only with an instance can another one be taken."""
    return Table(
        backups,
        {
            "Name": displayed,
            "State": lambda one: (_STATES[one.state], one.fault),
            "Moment": lambda one: moment_text(one.moment_s),
            "Stored": lambda one: Size(one.stored_bytes),
            "Description": lambda one: one.description,
        },
        title="Named backups",
        empty="None. A named backup marks a moment, such as the one before a migration.",
        key=lambda one: {**key, "backup": one.id},
        actions=["/databases/restore", "/databases/backups/delete"],
        offers=lambda one, path: one.state is DatabaseBackupState.COMPLETED or path.endswith("/delete"),
        buttons=[Button("/databases/backups/create", key)] if has_instance else [],
        name="backup-",
    )


async def _moment_words(visit: Visit, repository: RepositoryRecord) -> str:
    """Say in words which backup or moment the visit has chosen. Raises Refused if that can't be restored."""
    if backup_id := visit.exact("backup", ""):
        found = await visit.ask(databases.ListDatabaseBackups(repository.project, id=backup_id))
        if not found:
            raise Refused("This backup no longer exists.", 404)
        return f"the backup {displayed(found[0])}"
    moment_s = chosen_moment(visit)
    if moment_s is None:
        return "the latest moment"
    # A living instance archives its log first, so its range ends now.
    is_living = not repository.is_replica and not repository.description.deleted_s
    latest_s = max(repository.latest_s, visit.backend.clock()) if is_living else repository.latest_s
    if not repository.earliest_s <= moment_s <= latest_s:
        first, last = map(moment_text, whole_seconds(repository))
        raise Refused(f"Choose a moment from {first} to {last}." if first else "No moment can be restored.")
    fraction = f"{moment_s % 1:.6f}"[1:].rstrip("0").rstrip(".")  # such as ".25", or empty
    return moment_text(moment_s).replace(" UTC", f"{fraction} UTC")


async def _restore_form(visit: Visit) -> Form:
    """Return the form for the new instance of a restore, with the old instance's network, flavor and disk."""
    repository = await _repository(visit)
    if notice := await obstacle(visit):
        raise Refused(f"{notice.text}.", 409)
    old = repository.description
    networks = await things.network_choices(visit)
    flavors = await things.flavor_choices(visit, with_disk=False)
    instances = await visit.ask(databases.ListDatabases(repository.project))
    taken = [one.record.name for one in instances]
    return Form(
        [
            Field("new_name", "Name of the new instance", value=things.free_name(old.name, taken), required=True),
            select("network", "Network", networks, old.network_id, advanced=old.network_id in networks),
            select("flavor", "Flavor", flavors, old.flavor, advanced=old.flavor in flavors),
            Field("size", "Disk", value=exact_size(old.size_bytes), advanced=True),
            things.new_id_field(),
        ],
        f"The new instance gets the data, users and passwords of {repository.name} as of "
        f"{await _moment_words(visit, repository)}. Nothing else changes.",
    )


@routes.action("/databases/restore", "Restore", cloud("database.create"), form=_restore_form)
async def restore(visit: Visit) -> Done:
    """Restore the chosen moment or named backup into a new instance."""
    repository = await _repository(visit)
    backup = visit.exact("backup", "")
    words = await _moment_words(visit, repository)
    request = databases.CreateDatabase(
        visit.text("new_name"),
        repository.project,
        flavor=visit.exact("flavor", ""),
        size_bytes=visit.size_bytes("size", 0),
        network=visit.exact("network", ""),
        source="" if backup else repository.id,
        moment_s=chosen_moment(visit),
        backup=backup,
        id=visit.text("id", ""),
    )
    made = (await visit.ask(request)).record
    message = f"Restoring {repository.name} to {words}, as {displayed(made)}"
    upkeep = inherited(repository.description, made.size_bytes)
    if any(getattr(made, name) != value for name, value in upkeep.items()):
        message += ". It has the default schedules, and its disk does not grow by itself"
    return Done(message, go=url("/databases/show", key_of(made)))


async def _policy_form(visit: Visit) -> Form:
    """Return the form for an instance's retention and schedules."""
    record = (await named_instance(visit)).record
    fields = [
        Field(name, label, "number", value=str(getattr(record, name)), help=text, required=True)
        for name, (label, text) in _POLICY.items()
    ]
    return Form(fields, submit="Save")


@routes.action("/databases/backups/policy", "Change policy", cloud("database.set"), form=_policy_form)
async def change_policy(visit: Visit) -> Done:
    """Change an instance's retention, and its schedules of base backups and test restores."""
    days, hours, test_days = map(visit.integer, _POLICY)
    request = databases.UpdateDatabase(
        *target(visit), retention_days=days, backup_every_hours=hours, test_every_days=test_days
    )
    changed = await visit.ask(request)
    return Done(f"Changed the backup policy of {displayed(changed.record)}")


@routes.action("/databases/backups/test", "Test now", cloud("database.test"), form=_TEST)
async def start_test(visit: Visit) -> Done:
    """Start a test restore of an instance's backups."""
    record = (await visit.ask(databases.TestDatabaseRestore(*target(visit)))).record
    return Done(f"Testing the backups of {displayed(record)}")


async def _backup_form(visit: Visit) -> Form:
    """Return the form for a named backup, with a name that is free."""
    record = (await named_instance(visit)).record
    backups = await visit.ask(databases.ListDatabaseBackups(record.project))
    taken = [one.name for one in backups]
    name = things.name_field(things.free_name(record.name, taken))
    return Form([name, Field("description", "Description"), things.new_id_field()], "It expires with the retention.")


@routes.action("/databases/backups/create", "Back up now", cloud("database-backup.create"), form=_backup_form)
async def create_backup(visit: Visit) -> Done:
    instance, project = target(visit)
    request = databases.CreateDatabaseBackup(
        visit.text("new_name"), project, instance, visit.text("description", ""), id=visit.text("id", "")
    )
    backup = await visit.ask(request)
    return Done(f"Taking the backup {displayed(backup)}")


@routes.action("/databases/backups/delete", "Delete", cloud("database-backup.delete"), form=_FORGET, danger=True)
async def delete_backup(visit: Visit) -> Done:
    """Forget a named backup. Its moment stays restorable."""
    request = databases.DeleteDatabaseBackup(visit.exact("backup"), things.project_of(visit))
    record = await visit.ask(request)
    return Done(f"Deleted the backup {displayed(record)}")
