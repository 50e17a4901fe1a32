"""The projects that an image is shared with.

The owner adds and removes members. A member can use the image at once, by its id. Only the member sets its status, which
decides whether the image is in its lists and answers to its name there.

Members are kept in the image's record, so they end with it, whichever release deletes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final

from sqlalchemy import Connection, String, cast, select

from ring.messages import short
from scheduler.errors import RequestError
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.records import store
from scheduler.records.tables import IMAGES
from scheduler.records.types import ImageRecord
from scheduler.references import find_image
from scheduler.service.errors import ErrorKind, ServiceError
from scheduler.service.images import own_image, visible_image
from scheduler.service.service import Context, Request

MEMBERS_MAX: Final = 128
STATUSES: Final = ("pending", "accepted", "rejected")


@dataclass(frozen=True, slots=True)
class ImageMember:
    """One project's membership."""

    image_id: str
    project: str
    status: str
    created_s: float
    updated_s: float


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


@dataclass(frozen=True)
class ListImageMembers(Request[tuple[ImageMember, ...]]):
    """All for the owner. A member gets only its own entry."""

    action: ClassVar[str] = "image.member-list"
    name: str
    project: str = ""

    async def perform(self, context: Context) -> tuple[ImageMember, ...]:
        image = await context.controller.read(lambda c: visible_image(context, c, self.name, self.project))
        _require_shared(image)
        asker = context.searched(self.project)
        shown = (each for each in sorted(image.members) if asker in ("", image.project, each))
        return tuple(_member(image.id, each, image.members[each]) for each in shown)


@dataclass(frozen=True)
class AddImageMember(Request[ImageMember]):
    """The new member is pending. The cloud knows projects only by name, so the caller checks that this one exists."""

    action: ClassVar[str] = "image.member-add"
    name: str
    project: str
    member_project: str

    async def perform(self, context: Context) -> ImageMember:
        def add(transaction: TransactionContext) -> ImageMember:
            image = own_image(context, transaction.connection, self.name, self.project)
            _require_shared(image)
            if check_name("project", self.member_project) in image.members:
                raise store.NameTaken(f"project {self.member_project} is a member of image {image.name} already")
            if len(image.members) >= MEMBERS_MAX:
                raise ServiceError(ErrorKind.QUOTA, f"an image has at most {MEMBERS_MAX} members; remove one")
            entry = {"status": "pending", "created_s": transaction.now_s, "updated_s": transaction.now_s}
            return _save(transaction.connection, image, self.member_project, entry)

        return await context.controller.request(add)


@dataclass(frozen=True)
class SetImageMember(Request[ImageMember]):
    """A member's answer to the offer."""

    action: ClassVar[str] = "image.member-set"
    name: str
    project: str
    member_project: str
    member_status: str

    async def perform(self, context: Context) -> ImageMember:
        def answer(transaction: TransactionContext) -> ImageMember:
            asker, member = context.searched(self.project), self.member_project
            image = find_image(transaction.connection, self.name, asker or None, lock=True)
            _require_shared(image)
            if member not in image.members or asker not in ("", image.project, member):
                raise _no_member(image, member)
            if not context.sees("image", image.name, member):
                raise ServiceError(ErrorKind.FORBIDDEN, f"only project {member} may set its own status")
            if self.member_status not in STATUSES:
                raise RequestError(f"a member's status is one of {', '.join(STATUSES)}")
            entry = {**image.members[member], "status": self.member_status, "updated_s": transaction.now_s}
            return _save(transaction.connection, image, member, entry)

        return await context.controller.request(answer)


@dataclass(frozen=True)
class RemoveImageMember(Request[None]):
    """The servers and volumes that the member has made from the image stay."""

    action: ClassVar[str] = "image.member-remove"
    name: str
    project: str
    member_project: str

    async def perform(self, context: Context) -> None:
        def remove(transaction: TransactionContext) -> None:
            image = own_image(context, transaction.connection, self.name, self.project)
            _require_shared(image)
            if self.member_project not in image.members:
                raise _no_member(image, self.member_project)
            _remove(transaction.connection, image, self.member_project)

        await context.controller.request(remove)


def forget_member(connection: Connection, project: str) -> None:
    """Remove a project that ends from all images, also from those that are not shared at present."""
    with_members = select(IMAGES.c.id).where(cast(IMAGES.c.members, String) != "{}").order_by(IMAGES.c.id)
    for image_id in connection.scalars(with_members).all():
        image = store.find(connection, ImageRecord, image_id, lock=True)
        if image is not None and project in image.members:
            _remove(connection, image, project)
