"""The templates that the pools have themselves, and which projects may create servers from them."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.images import TemplateDetails
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.compute.pool_templates import PoolTemplateRecord
from scheduler.requests.images import ListTemplates, SetTemplate
from scheduler.service.service import Context, handles
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, check_name

PROJECTS_MAX: Final = 1000


def _details(context: Context, record: PoolTemplateRecord) -> TemplateDetails:
    if not context.is_operator:
        return TemplateDetails(record.id, record.visibility)
    links = context.pools.links.values()
    pools = sorted(link.record.name for link in links if link.inventory and record.id in link.inventory.templates)
    return TemplateDetails(record.id, record.visibility, record.projects, tuple(pools))


@handles(ListTemplates)
async def list_templates(request: ListTemplates, context: Context) -> tuple[TemplateDetails, ...]:
    project, pools = context.searched(request.project), context.inventories()
    found = await context.read(lambda c: references.pool_templates(c, pools))
    return tuple(
        _details(context, each) for _, each in sorted(found.items()) if not project or each.is_offered_to(project)
    )


@handles(SetTemplate)
async def set_template(request: SetTemplate, context: Context) -> TemplateDetails:
    context.require_operator("offer templates")
    if not (request.visibility or request.add or request.remove):
        raise RequestError("say who may use the template: make it public or private, or add or remove a project")
    pools = context.inventories()

    def work(transaction: TransactionContext) -> PoolTemplateRecord:
        store.lock_name(transaction.connection, "templates")
        before = references.pool_templates(transaction.connection, pools).get(request.name)
        if before is None:
            raise store.NoSuchRecord(
                f"no pool has a template {short(request.name)!r}; `ringstead template list` has their names"
            )
        after = _changed(request, before)
        store.remove(transaction.connection, PoolTemplateRecord, after.id)
        store.add(transaction.connection, after)
        return after

    return _details(context, await context.request(work))


def _changed(request: SetTemplate, before: PoolTemplateRecord) -> PoolTemplateRecord:
    if len(before.id) > 255:
        raise RequestError("this template's name is longer than 255 characters; rename it in the pool")
    if unknown := {*request.remove} - {*before.projects}:
        raise RequestError(f"template {before.id} is not offered to project {short(min(unknown))!r} by name")
    projects = {*before.projects, *(check_name("project", each) for each in request.add)} - {*request.remove}
    if len(projects) > PROJECTS_MAX:
        raise RequestError(f"a template is offered to at most {PROJECTS_MAX} projects; make it public")
    return replace(before, visibility=request.visibility or before.visibility, projects=tuple(sorted(projects)))


def forget_project(connection: Connection, project: str) -> None:
    """Take back what was offered to a project that ends."""
    store.lock_name(connection, "templates")
    for each in store.all_of(connection, PoolTemplateRecord):
        if project in each.projects:
            store.change(connection, PoolTemplateRecord, each.id, projects=sorted({*each.projects} - {project}))
