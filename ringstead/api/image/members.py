"""The routes of a shared image's members. A member is a project."""

from __future__ import annotations

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.project_grants import grant_to_project
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.image.images import image_of
from scheduler.answers.images import ImageMember
from scheduler.requests.images import AddImageMember, ListImageMembers, RemoveImageMember, SetImageMember
from scheduler.service.image.image_members import STATUSES

routes = Routes("/v2/images/{image}/members")


def _document(member: ImageMember) -> Json:
    return {
        "image_id": member.image_id,
        "member_id": member.project,
        "status": member.status,
        "created_at": time_z(member.created_s),
        "updated_at": time_z(member.updated_s),
        "schema": "/v2/schemas/member",
    }


@routes.get("", Rule.READER)
async def list_members(call: Call) -> Json:
    """A member sees only itself."""
    members = await call.ask(ListImageMembers((await image_of(call)).id, searched_project(call)))
    return {"members": [_document(each) for each in members], "schema": "/v2/schemas/members"}


@routes.post("", Rule.MEMBER)
async def add_member(call: Call) -> Json:
    """Glance takes any text. Here a project's ID is its first name, so a later project would get the image."""
    image = await image_of(call)
    project = (await call.body()).only("member", image_id=image.id, status="pending").text("member")
    add = AddImageMember(image.id, searched_project(call), project)
    if not call.admin and image.project != call.project:
        return _document(await call.ask(add))  # the service refuses, and does not tell whether the project exists
    return _document(await grant_to_project(call, project, add, RemoveImageMember(image.id, add.project, project)))


@routes.get("/{member_id}", Rule.READER)
async def show_member(call: Call) -> Json:
    """An image that is not shared has none."""
    image, project = await image_of(call), call.path("member_id")
    if image.visibility_name == "shared":
        for member in await call.ask(ListImageMembers(image.id, searched_project(call))):
            if member.project == project:
                return _document(member)
    raise ApiError(404, f"the image has no member {project!r}")


@routes.put("/{member_id}", Rule.MEMBER)
async def set_member(call: Call) -> Json:
    """Accept or reject a shared image, or make it pending again. This call is for the member, not for the owner."""
    image, status = await image_of(call), (await call.body()).choice("status", STATUSES)
    return _document(await call.ask(SetImageMember(image.id, searched_project(call), call.path("member_id"), status)))


@routes.delete("/{member_id}", Rule.MEMBER, 204)
async def remove_member(call: Call) -> None:
    """Stop sharing an image with a project. Only the image's owner may do so."""
    await call.ask(RemoveImageMember((await image_of(call)).id, searched_project(call), call.path("member_id")))
