"""Server groups."""

from __future__ import annotations

from ringstead.api.compute.versions import PREFIX, at_least, since
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    listed_project,
    searched_project,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import listing
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.servers import GroupDetails
from scheduler.requests.servers import CreateGroup, DeleteGroup, ListGroups
from scheduler.transactions.display_names import displayed

routes = Routes(f"{PREFIX}/os-server-groups")


def _view(call: Call, group: GroupDetails) -> Json:
    record = group.record
    return {
        "id": record.id,
        "name": displayed(record),
        "members": [server.record.id for server in group.servers],
        **since(call, 13, project_id=record.project, user_id=""),
        **(since(call, 64, policy=record.policy, rules={}) or {"policies": [record.policy], "metadata": {}}),
    }


async def _find(call: Call) -> GroupDetails:
    for group in await call.ask(ListGroups(searched_project(call), call.path("server_group"))):
        return group
    raise ApiError(404, f"there is no server group {call.path('server_group')!r}")


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    groups = await call.ask(ListGroups(listed_project(call, "all_projects")))
    return listing(call, "server_groups", [_view(call, group) for group in groups])


@routes.post("", Rule.MEMBER)
async def _create(call: Call) -> Json:
    body = await call.body("server_group")
    if at_least(call, 64):
        policies = [body.only("name", "policy", "rules").text("policy")]
        body.part("rules", required=False).only()
    else:
        policies = list(body.only("name", "policies").texts("policies"))
    if len(policies) != 1:
        raise body.wrong("policies", "must name one policy")
    if not (name := body.text("name")) or name != name.strip():
        raise body.wrong("name", "must not be empty, or begin or end with a space")
    record = await call.ask(CreateGroup(name, call.project, policies[0], any_name=True))
    return {"server_group": _view(call, GroupDetails(record, ()))}


@routes.get("/{server_group}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"server_group": _view(call, await _find(call))}


@routes.delete("/{server_group}", Rule.MEMBER, 204)
async def _delete(call: Call) -> None:
    group = (await _find(call)).record
    await call.ask(DeleteGroup(group.id, group.project))
