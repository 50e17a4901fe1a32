"""Named backups. The scheduled ones and the archived log have no place in Trove's API."""

from __future__ import annotations

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import GIB, references, searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.database.datastores import id_of
from ringstead.api.database.forms import INSTANCE, find_instance, paged, time_of
from scheduler.records.applications.databases import DatabaseBackupRecord
from scheduler.requests.databases import CreateDatabaseBackup, DeleteDatabaseBackup, ListDatabaseBackups
from scheduler.transactions.display_names import displayed

routes = Routes()


def _view(backup: DatabaseBackupRecord) -> Json:
    """Return a backup as Trove's JSON."""
    version_id = id_of(backup.engine, backup.version)
    view: Json = {
        "id": backup.id,
        "name": displayed(backup),
        "description": backup.description or None,
        "status": backup.state.name,
        "instance_id": backup.instance_id,
        "parent_id": backup.parent_id or None,
        "project_id": backup.project,
        "datastore": {"type": backup.engine, "version": backup.version, "version_id": version_id},
        "size": round(backup.stored_bytes / GIB, 2),
        "locationRef": None,
        "created": time_of(backup.created_s),
        "updated": time_of(backup.moment_s or backup.created_s),
    }
    if backup.fault:
        view["fault"] = backup.fault
    return view


async def _find(call: Call) -> DatabaseBackupRecord:
    """Return the backup that the path names, or raise ApiError with 404."""
    backup_id = call.path("database_backup")
    found = await call.ask(ListDatabaseBackups(searched_project(call), id=backup_id))
    if not found:
        raise ApiError(404, f"there is no database backup with the ID {backup_id!r}")
    return found[0]


@routes.get("/backups", Rule.READER)
async def list_backups(call: Call) -> Json:
    """List the project's named backups. An administrator can ask for those of another project, or of all."""
    query = call.query.only("limit", "marker", "datastore", "instance_id", "all_projects", "project_id")
    project = query.text("project_id", "")
    if not project and not query.flag("all_projects", False):
        project = call.project
    if project != call.project and not call.admin:
        raise ApiError(403, "the backups of other projects need the role admin")
    found = await call.ask(ListDatabaseBackups(project, query.text("instance_id", "")))
    engine = query.text("datastore", "")
    views = [_view(each) for each in found if engine in ("", each.engine, id_of(each.engine))]
    return paged(call, "backups", views)


@routes.get(f"{INSTANCE}/backups", Rule.READER)
async def list_instance_backups(call: Call) -> Json:
    record = (await find_instance(call)).record
    found = await call.ask(ListDatabaseBackups(record.project, record.id))
    return paged(call, "backups", [_view(each) for each in found])


@routes.post("/backups", Rule.MEMBER, 202)
async def create_backup(call: Call) -> Json:
    body = await call.body("backup")
    body.only("name", "instance", "description", "incremental", "parent_id", storage_driver="swift")
    if not body.text("instance"):
        raise body.wrong("instance", "must be the ID of an instance")
    instance = (await find_instance(call, body.text("instance"))).record
    request = CreateDatabaseBackup(
        body.text("name"),
        instance.project,
        instance=instance.id,
        description=body.text("description", ""),
        is_incremental=body.flag("incremental", False),
        parent=body.text("parent_id", ""),
        any_name=True,
    )
    with references():
        return {"backup": _view(await call.ask(request))}


@routes.get("/backups/{database_backup}", Rule.READER)
async def show_backup(call: Call) -> Json:
    return {"backup": _view(await _find(call))}


@routes.delete("/backups/{database_backup}", Rule.MEMBER, 202)
async def delete_backup(call: Call) -> None:
    backup = await _find(call)
    await call.ask(DeleteDatabaseBackup(backup.id, backup.project))
