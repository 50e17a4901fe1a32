"""The projects that an image is shared with.

The owner adds and removes members. A member can use the image at once, by its id. Only the member sets its status, which
decides whether the image is in its lists and answers to its name there.

Members are kept in the image's record, so they end with it, whichever release deletes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Connection, String, cast, select

from ringstead_common.messages import short
from scheduler.answers.images import ImageMember
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.records import store
from scheduler.records.tables import IMAGES
from scheduler.records.types import ImageRecord
from scheduler.requests.images import AddImageMember, ListImageMembers, RemoveImageMember, SetImageMember
from scheduler.service.image.images import own_image, visible_image
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext, check_name
from scheduler.transactions.references import find_image

MEMBERS_MAX: Final = 128
STATUSES: Final = ("pending", "accepted", "rejected")


def _member(image_id: str, project: str, entry: Mapping[str, Any]) -> ImageMember:
    return ImageMember(image_id, project, entry["status"], entry["created_s"], entry["updated_s"])


def _require_shared(image: ImageRecord) -> None:
    if image.visibility_name != "shared":
        message = f"image {image.name} is {image.visibility_name}; only shared images have members"
        raise ServiceError(ErrorKind.FORBIDDEN, message)


def _no_member(image: ImageRecord, project: str) -> store.NoSuchRecord:
    return store.NoSuchRecord(f"image {image.name} has no member {short(project)!r}")


def _save(connection: Connection, image: ImageRecord, project: str, entry: Mapping[str, Any]) -> ImageMember:
    store.change(connection, ImageRecord, image.id, members={**image.members, project: entry})
    return _member(image.id, project, entry)


def _remove(connection: Connection, image: ImageRecord, project: str) -> None:
    others = {name: entry for name, entry in image.members.items() if name != project}
    store.change(connection, ImageRecord, image.id, members=others)


@handles(ListImageMembers)
async def list_image_members(request: ListImageMembers, context: Context) -> tuple[ImageMember, ...]:
    image = await context.read(lambda c: visible_image(context, c, request.name, request.project))
    _require_shared(image)
    asker = context.searched(request.project)
    shown = (each for each in sorted(image.members) if asker in ("", image.project, each))
    return tuple(_member(image.id, each, image.members[each]) for each in shown)


@handles(AddImageMember)
async def add_image_member(request: AddImageMember, context: Context) -> ImageMember:
    def add(transaction: TransactionContext) -> ImageMember:
        image = own_image(context, transaction.connection, request.name, request.project)
        _require_shared(image)
        if check_name("project", request.member_project) in image.members:
            raise store.NameTaken(f"project {request.member_project} is a member of image {image.name} already")
        if len(image.members) >= MEMBERS_MAX:
            raise ServiceError(ErrorKind.QUOTA, f"an image has at most {MEMBERS_MAX} members; remove one")
        entry = {"status": "pending", "created_s": transaction.now_s, "updated_s": transaction.now_s}
        return _save(transaction.connection, image, request.member_project, entry)

    return await context.controller.request(add)


@handles(SetImageMember)
async def set_image_member(request: SetImageMember, context: Context) -> ImageMember:
    def answer(transaction: TransactionContext) -> ImageMember:
        asker, member = context.searched(request.project), request.member_project
        image = find_image(transaction.connection, request.name, asker or None, lock=True)
        _require_shared(image)
        if member not in image.members or asker not in ("", image.project, member):
            raise _no_member(image, member)
        if not context.sees("image", image.name, member):
            raise ServiceError(ErrorKind.FORBIDDEN, f"only project {member} may set its own status")
        if request.member_status not in STATUSES:
            raise RequestError(f"a member's status is one of {', '.join(STATUSES)}")
        entry = {**image.members[member], "status": request.member_status, "updated_s": transaction.now_s}
        return _save(transaction.connection, image, member, entry)

    return await context.controller.request(answer)


@handles(RemoveImageMember)
async def remove_image_member(request: RemoveImageMember, context: Context) -> None:
    def remove(transaction: TransactionContext) -> None:
        image = own_image(context, transaction.connection, request.name, request.project)
        _require_shared(image)
        if request.member_project not in image.members:
            raise _no_member(image, request.member_project)
        _remove(transaction.connection, image, request.member_project)

    await context.controller.request(remove)


def forget_member(connection: Connection, project: str) -> None:
    """Remove a project that ends from all images, also from those that are not shared at present."""
    with_members = select(IMAGES.c.id).where(cast(IMAGES.c.members, String) != "{}").order_by(IMAGES.c.id)
    for image_id in connection.scalars(with_members).all():
        image = store.find(connection, ImageRecord, image_id, lock=True)
        if image is not None and project in image.members:
            _remove(connection, image, project)
