"""Server groups, which keep their members together or apart."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.answers.servers import GroupDetails
from scheduler.lifecycle.servers import group_operations
from scheduler.records import store
from scheduler.records.types import (
    GroupRecord,
    ServerRecord,
)
from scheduler.requests.servers import (
    CreateGroup,
    DeleteGroup,
    ListGroups,
)
from scheduler.service.repeats import repeatable
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles


@handles(CreateGroup)
@repeatable(GroupRecord)
async def create_group(request: CreateGroup, context: Context) -> GroupRecord:
    return await context.request(
        lambda d: group_operations.create_group(
            d, request.name, request.project, request.policy, id_=request.id, any_name=request.any_name
        )
    )


@handles(ListGroups)
async def list_groups(request: ListGroups, context: Context) -> tuple[GroupDetails, ...]:
    found = await context.tools.database.read_cached(_group_details, request.project, request.id)
    return tuple(each for each in found if context.sees("group", each.record.name, each.record.project))


def _group_details(connection: Connection, project: str, group_id: str) -> list[GroupDetails]:
    def details(group: GroupRecord) -> GroupDetails:
        members = store.all_of(connection, ServerRecord, group_id=group.id)
        return GroupDetails(group, tuple(server_details(connection, server) for server in members))

    return [details(group) for group in store.of_project(connection, GroupRecord, project, group_id)]


@handles(DeleteGroup)
async def delete_group(request: DeleteGroup, context: Context) -> GroupRecord:
    return await context.controller.request(lambda d: group_operations.delete_group(d, request.name, request.project))
